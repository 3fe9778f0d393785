// The versions of the application. An instance gives its own in the label "version".
import { dateTime, period, sortedByName } from "../lib/format.js";
import { ownerName } from "./owners.js";

/** @typedef {import("../timeline/paint.js").Interval & {version: string, name: string}} Lifetime */

/**
 * Returns when each instance with a version was live, by instance ID. One that still is ends at Infinity.
 * @param {API.Event[]} events
 * @param {API.Instance[]} live
 */
export function instanceVersions(events, live) {
  /** @type {Map<string | undefined, Lifetime>} */
  const all = new Map();
  for (const e of events) {
    const known = all.get(e.instance_id), version = e.type === "instance.joined" && e.detail?.match(/^version (.+)$/s)?.[1];
    if (version) all.set(e.instance_id, { a: known?.a ?? Date.parse(e.at), b: Infinity, version, name: ownerName(e) });
    else if (known && e.type === "instance.left") known.b = Date.parse(e.at);
  }
  for (const i of live) {
    if (i.labels.version && !all.has(i.instance_id)) all.set(i.instance_id, { a: Date.parse(i.joined_at), b: Infinity, version: i.labels.version, name: ownerName(i) });
  }
  return all;
}

/**
 * Returns a band for each period in which some instance ran a version. Two overlap during a deploy.
 * @param {Iterable<Lifetime>} lifetimes
 * @param {import("../timeline/paint.js").Interval} whole
 * @returns {import("../timeline/paint.js").Bar[]}
 */
export function versionBars(lifetimes, whole) {
  /** @type {(Lifetime & {names: Set<string>})[]} */
  const periods = [];
  for (const l of [...lifetimes].sort((p, q) => p.a - q.a)) {
    const current = periods.find((p) => p.version === l.version && p.b >= l.a);
    if (current) Object.assign(current, { b: Math.max(current.b, l.b) }).names.add(l.name);
    else periods.push({ ...l, names: new Set([l.name]) });
  }
  return periods.filter(({ b }) => b >= whole.a).map(({ a, b, version, names }) => ({
    a, b: Math.min(b, Math.max(a, whole.b)), color: "link", style: "band", alpha: 0.16, label: version,
    tip: () => [
      "version " + version, b === Infinity ? "since " + dateTime(a, 3) : period(a, b),
      "on " + (names.size > 10 ? names.size + " instances" : sortedByName(names, String).join(", ")),
    ],
  }));
}
