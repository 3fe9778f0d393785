import { h } from "../lib/dom.js";
import { dateTime, number, plural } from "../lib/format.js";
import * as attention from "../app/attention.js";
import { connection } from "../app/connection.js";
import { isInternal } from "../app/keys.js";
import { nodeInstances } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { memoize } from "../app/store.js";
import { paginate } from "../app/table.js";
import { empty, heading, link, loaded, section } from "../app/widgets.js";
import { memberSections } from "./members.js";
import { cachedGrantsByKey, timeline } from "./timeline.js";

const timelineRows = 12;

export function overviewView() {
  return [
    heading("Overview"),
    h("div", { class: "tiles" }, quorumTiles(), workTile(), overlapTile()),
    section("Needs attention", attentionSection()),
    memberSections(),
    section(["Ownership in the last 15 minutes", link(href(["timeline"]), "Full timeline")], loaded(query.history(1000), (history) => {
      const { keys, more } = mostRecent(cachedGrantsByKey(history.entries, undefined));
      if (keys.length === 0) return empty("No lease has been granted yet, or only short locks. The full timeline can show those.");
      return [timeline(keys, history, 900e3), more && h("p", { class: "hint" }, `These are the ${timelineRows} keys that were granted last. The full timeline has the others.`)];
    })),
  ];
}

/** The keys that were granted last, in the order of their names. */
const mostRecent = memoize((/** @type {[string, API.Grant[]][]} */ keys) => {
  const newest = (/** @type {[string, API.Grant[]]} */ [, grants]) => grants[grants.length - 1].token;
  const ranked = keys.filter(([key]) => !isInternal(key)).sort((p, q) => newest(q) - newest(p)), chosen = new Set(ranked.slice(0, timelineRows));
  return { keys: keys.filter((entry) => chosen.has(entry)), more: ranked.length > timelineRows };
});

/**
 * @param {string} title
 * @param {string} [value]
 * @param {string} [detail]
 * @param {string} [tone]
 */
const tile = (title, value = "…", detail = "", tone = "") => h("div", { class: "tile " + tone }, h("h2", null, title), h("strong", null, value), h("p", null, detail));

function quorumTiles() {
  const status = query.status().data;
  if (!status) return [tile("Quorum"), tile("Leader")];
  const { ok, alive, voters, failure_tolerance: tolerance } = status.quorum;
  if (voters === 0) return [tile("Quorum", "No cluster", "the node has not joined one", "warn"), tile("Leader", "None")];
  const value = !ok ? "Lost" : tolerance === 0 ? "Tolerates no failure" : "Tolerates " + plural(tolerance, "failure");
  const rollback = status.rollback === "possible" ? ", miwnode can be rolled back" : "";
  return [
    tile("Quorum", value, `${alive} of ${plural(voters, "voter")} alive`, !ok ? "bad" : tolerance === 0 ? "warn" : "good"),
    tile("Leader", status.leader_id || "None", `term ${number(status.term)}, state version ${status.version}${rollback}`, status.leader_id ? "" : "bad"),
  ];
}

function workTile() {
  const groups = query.groups().data;
  if (connection().state === "no-quorum") return tile("Workloads", "Unknown", "work stops without a quorum", "bad");
  if (!groups) return tile("Workloads");
  const count = (/** @type {string[]} */ ...statuses) => groups.items.reduce((sum, group) => statuses.reduce((n, s) => n + (group.counts[s] ?? 0), sum), 0);
  const owned = count("active", "transferring", "stuck"), unowned = count("inactive", "failed"), paused = count("paused");
  const detail = "in groups, workers and schedules" + (paused ? `; ${number(paused)} paused` : "");
  if (owned + unowned + paused === 0) return tile("Workloads", "None", "no group, worker or schedule");
  return tile("Workloads", `${number(owned)} of ${number(owned + unowned)} owned`, detail, unowned > owned ? "bad" : unowned ? "warn" : "");
}

function overlapTile() {
  const overlaps = query.overlaps().data;
  if (!overlaps) return tile("Overlapping runs");
  const count = overlaps.events.length;
  return tile("Overlapping runs", count ? number(count) + (overlaps.next ? "+" : "") : "None recorded", "in the events that the cluster keeps", count ? "bad" : "");
}

/** Shows the node's list of work, as miwnode status does, and then the problems of the cluster itself. */
function attentionSection() {
  const { asOf, state } = connection();
  const lists = { members: query.members(), instances: query.instances(), schedules: query.schedules() };
  const status = query.status().data, overlaps = query.overlaps().data, groups = query.groups().data?.items ?? [];
  const work = status?.attention?.map((item) => attention.workProblem(item, groups)) ?? [];
  const cluster = [
    overlaps?.events.flatMap(attention.overlapProblems),
    status && attention.statusProblems(status),
    status && attention.recoveryProblems(status, asOf),
    lists.members.data?.items.flatMap((m) => attention.memberProblems(m, nodeInstances().get(m.node_id), asOf))
      .filter((p) => p.kind !== "certificate" || p.subject !== status?.node_id), // the status has that warning
    attention.capacityProblems([...nodeInstances().values()]),
    lists.instances.data?.items.flatMap(attention.instanceProblems),
    attention.pausedSingletons().flatMap(attention.pauseProblems),
    lists.schedules.data?.items.flatMap(attention.undeclaredProblems),
  ].flatMap((found) => found ?? []).sort((p, q) => Number(q.tone === "bad") - Number(p.tone === "bad"));
  const checked = status && overlaps && Object.values(lists).every((result) => result.data);
  const partial = Object.entries(lists).filter(([, result]) => result.data?.complete === false);
  const counts = Object.entries(status?.attention_counts ?? {}).filter(([, count]) => count > 0).map(([kind, count]) => `${number(count)} ${kind}`);
  return [
    problemList(work, "work"),
    (status?.attention_total ?? 0) > work.length && h("p", { class: "hint" }, `These are ${work.length} of ${counts.join(", ")}.`),
    work.length > 0 && cluster.length > 0 && h("p", { class: "hint" }, "In the cluster itself:"),
    problemList(cluster, "cluster"),
    work.length + cluster.length === 0
      && h("p", { class: "dim", "aria-busy": String(!checked) }, !checked ? "Checking…" : state === "live" ? "Nothing needs attention." : "Nothing did when the data was last current."),
    partial.map(([name, result]) => h("p", { class: "hint" }, `Only the first ${number(result.data?.items.length ?? 0)} ${name} were checked.`)),
  ];
}

/**
 * @param {import("../app/attention.js").Problem[]} problems
 * @param {string} name
 */
function problemList(problems, name) {
  const { shown, pager } = paginate(problems, name, 8);
  return problems.length > 0 && [
    h("ul", { class: "problems " + name }, shown.map((p) => h("li", { key: p.kind + (p.href ?? p.subject) },
      h("span", { class: "badge " + p.tone }, p.kind), h("b", null, p.href ? link(p.href, p.subject) : p.subject),
      h("span", null, p.text, p.since !== undefined && h("span", { class: "dim" }, ` Since ${dateTime(p.since)}.`))))),
    pager,
  ];
}
