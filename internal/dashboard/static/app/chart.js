// Converts grants and events into the rows of the ownership timeline.
import { date, dateTime, duration, parseDuration, period, sortedByName, timeOfDay } from "../lib/format.js";
import { stack } from "../timeline/paint.js";
import { grantEnding } from "./ending.js";
import { keyHref, keyName } from "./keys.js";
import { longOwnerName, ownerColor, ownerID, ownerName, withNames } from "./owners.js";
import { restartBars, runBars } from "./runs.js";
import { instanceVersions, versionBars } from "./versions.js";
import { note } from "./widgets.js";

/** @typedef {import("../timeline/paint.js").Bar} Bar */
/** @typedef {import("../timeline/paint.js").Interval} Interval */

/**
 * @typedef {object} KeyState what the history does not say about a key
 * @property {boolean} isDown it needs a holder, if it has none
 * @property {API.AttentionItem} [problem]
 * @property {API.Run[]} [runs] of a schedule
 * @property {API.Schedule} [schedule]
 * @property {API.Run[]} [restarts] the failed runs of a worker, and its recoveries
 */

const maxLegend = 16;

/** @type {Record<string, string>} */
const bounds = { upper_bound: "at most ", lower_bound: "at least " };

/**
 * How long the work was not running before a grant, or "" if that is unknown.
 * @param {API.Grant} grant
 */
export const downtimeText = (grant) => (grant.downtime ? (bounds[grant.downtime_kind ?? ""] ?? "") + duration(parseDuration(grant.downtime)) : "");

/**
 * The history also has entries that annotate a grant.
 * @param {API.Grant} entry
 */
const isGrant = (entry) => entry.end_reason !== "overlap" && entry.end_reason !== "slept";

/**
 * Groups the history by key, and adds the current leases that are older than it.
 * @param {API.Grant[]} history
 * @param {API.Lease[]} [leases]
 */
export function grantsByKey(history, leases = []) {
  /** @type {Map<string, API.Grant[]>} */
  const byKey = new Map();
  for (const grant of history) byKey.get(grant.key)?.push(grant) ?? byKey.set(grant.key, [grant]);
  for (const { key, token, holder, acquired_at } of leases) {
    if (holder && acquired_at && token < history[0]?.token && !byKey.has(key)) byKey.set(key, [{ ...holder, key, token, granted_at: acquired_at }]);
  }
  return sortedByName(byKey, ([key]) => key);
}

/**
 * @param {string} key
 * @param {API.Grant[]} entries
 * @param {Interval} whole
 * @param {KeyState} state
 * @param {ReturnType<typeof instanceVersions>} versions
 * @returns {import("../timeline/paint.js").Row}
 */
function keyRow(key, entries, whole, { isDown, problem, runs, schedule, restarts }, versions) {
  const start = (/** @type {API.Grant} */ g) => Date.parse(g.granted_at);
  const end = (/** @type {API.Grant} */ g) => (g.ended_at ? Date.parse(g.ended_at) : Math.max(whole.b, start(g)));
  const grants = entries.filter(isGrant), [first] = grants, name = keyName(key);
  const version = (/** @type {API.Grant} */ g) => versions.get(g.instance_id)?.version ?? "";
  const ending = (/** @type {{outcome?: string, text: string}} */ { outcome, text }) => [outcome && "ended: " + outcome, withNames(text)].filter(Boolean).join(", ");
  /** @type {Bar[]} */
  const bars = grants.map((g) => ({
    a: start(g), b: end(g), color: ownerColor(g), owner: ownerID(g), label: ownerName(g),
    tip: () => [
      `${name} on ${longOwnerName(g)}`, version(g) && "version " + version(g), "token " + g.token, g.ended_at ? period(start(g), end(g)) : "since " + dateTime(start(g), 3),
      ending(grantEnding(g)), g.downtime ? "downtime before it: " + downtimeText(g) : "",
    ],
  }));
  if (first?.former_token) { // without this bar, the row would suggest a gap
    bars.unshift({ a: whole.a, b: start(first) - parseDuration(first.gap ?? ""), color: "own", alpha: 0.25, tip: () => [name, "Earlier owners are not loaded."] });
  }
  // A holder that died keeps its lease until it expires, so downtime is drawn over the bars.
  for (const g of grants.filter((g) => g.downtime)) {
    bars.push({
      a: start(g) - parseDuration(g.downtime ?? ""), b: start(g), color: "bad", style: "gap",
      tip: () => [name + ": not running", `for ${downtimeText(g)}, until ${longOwnerName(g)} took over at ${dateTime(start(g), 3)}`],
    });
  }
  const latest = grants[grants.length - 1];
  const isHung = problem && ["stalled", "stuck", "overdue"].includes(problem.kind); // such work may have a holder
  const cause = () => (isHung ? [`${name}: ${problem.kind}`, withNames(problem.detail)] : []);
  if (latest?.ended_at && isDown) { // the shortest bar supplies the tooltip, so this one gives the cause too
    bars.push({ a: end(latest), b: whole.b, color: "bad", style: "gap", tip: () => [...cause(), name + ": not running", "since " + dateTime(end(latest), 3)] });
  }
  if (isHung) bars.push({ a: Date.parse(problem.since), b: whole.b, color: "bad", style: "gap", tip: cause });
  if (restarts) bars.push(...restartBars(name, restarts, grants, problem, whole.b));
  if (runs && schedule) bars.push(...runBars(name, runs, schedule, first && !first.former_token ? start(first) : whole.a, whole.b));
  for (const e of entries.filter((e) => e.end_reason === "overlap")) {
    bars.push({ a: end(e), b: end(e), color: "bad", style: "overlap", tip: () => [name + ": two runs overlapped", "reported at " + dateTime(end(e), 3), e.reason ?? ""] });
  }
  const tip = (/** @type {number} */ at) => {
    const last = grants.filter((g) => end(g) < at).pop(), next = grants.find((g) => start(g) > at);
    return last && !grants.some((g) => start(g) <= at && at <= end(g)) ? [name + ": no owner", next ? period(end(last), start(next)) : "since " + dateTime(end(last), 3)] : null;
  };
  return { label: name, href: keyHref(key), isKey: true, barHeight: 16, bars, tip };
}

/**
 * @param {API.Event[]} events
 * @param {Interval} whole
 * @returns {Bar[]}
 */
function leaderBars(events, whole) {
  return events.filter((e) => e.type === "leader.changed").map((e, i, all) => {
    const a = Date.parse(e.at), b = i + 1 < all.length ? Date.parse(all[i + 1].at) : whole.b;
    return { a, b, color: "dim", style: "band", alpha: 0.16, label: e.node_id, tip: () => ["leader " + e.node_id, `term ${e.term}, since ${dateTime(a, 3)}`] };
  });
}

/**
 * Returns the drains and cordons, and the instants at which an instance died.
 * @param {API.Event[]} events
 * @param {Interval} whole
 */
function instanceBars(events, whole) {
  /** @type {(Bar & {isDrain?: boolean})[]} */
  const bars = [];
  /** @type {Map<string, Bar>} */
  const open = new Map();
  for (const e of events) {
    const at = Date.parse(e.at), name = ownerName(e);
    for (const [kind, begins, ends] of [["drain", "instance.draining", "instance.undrained"], ["cordon", "instance.cordoned", "instance.uncordoned"]]) {
      const id = kind + e.instance_id, current = open.get(id);
      if (e.type === begins && !current) {
        /** @type {Bar & {isDrain: boolean}} */
        const bar = {
          a: at, b: whole.b, color: "fault", style: "band", alpha: kind === "drain" ? 0.35 : 0.15, isDrain: kind === "drain",
          label: `${e.by && e.by === e.node_id ? "stop" : kind} ${name}`, // a node drains itself when it stops
          tip: () => [`${kind} of ${longOwnerName(e)}`, open.get(id) === bar ? "since " + dateTime(at, 3) : period(at, bar.b), note({ by: e.by, reason: e.detail })],
        };
        open.set(id, bar);
        bars.push(bar);
      } else if (current && (e.type === ends || e.type === "instance.left")) {
        current.b = at;
        open.delete(id);
      }
    }
    if (e.type === "instance.left" && ["expired", "crashed", "restarted"].includes(e.reason ?? "")) {
      bars.push({ a: at, b: at, color: "bad", style: "band", label: `${name} ${e.reason}`, tip: () => [longOwnerName(e), `its session ended at ${dateTime(at, 3)}: ${e.reason}`] });
    }
  }
  return bars.filter((bar) => bar.b >= whole.a);
}

/**
 * @param {[string, API.Grant[]][]} keys
 * @param {API.Event[]} events
 * @param {API.Instance[]} live
 * @param {Interval} whole
 * @param {(key: string) => KeyState} stateOf
 * @returns {import("../timeline/timeline.js").Chart}
 */
export function ownershipChart(keys, events, live, whole, stateOf) {
  const shown = keys.flatMap(([, entries]) => entries).filter((g) => isGrant(g) && (!g.ended_at || Date.parse(g.ended_at) >= whole.a));
  const owners = [...new Map(shown.sort((p, q) => q.token - p.token).map((g) => [ownerID(g), g])).values()].slice(0, maxLegend);
  const legend = sortedByName(owners, ownerName).map((g) => ({ owner: ownerID(g), label: ownerName(g), color: ownerColor(g) }));
  const versions = instanceVersions(events, live), deployed = stack(versionBars(versions.values(), whole), 0, 4);
  const rows = keys.map(([key, entries], i) => ({ ...keyRow(key, entries, whole, stateOf(key), versions), space: i === 0 ? 8 : 0 }));
  const leaders = leaderBars(events, whole), instances = instanceBars(events, whole), length = whole.b - whole.a;
  return {
    whole, legend, origin: new Date(whole.a).setHours(0, 0, 0, 0),
    clock: (at, decimals) => (length > 86400e3 && timeOfDay(at) === "00:00:00" ? date(at) : timeOfDay(at, decimals)),
    rows: [
      ...(deployed.length > 0 ? [{ label: "version", barHeight: 15, bars: deployed }] : []),
      { label: "leader", barHeight: 15, bars: leaders }, { label: "instances", barHeight: 15, bars: stack(instances, length / 14, 3) }, ...rows,
    ],
    shades: instances.filter((bar) => bar.isDrain).map(({ a, b }) => ({ a, b, alpha: 0.14 })),
    marks: leaders.slice(1).map(({ a }) => ({ at: a, color: "dim", width: 1 })),
  };
}
