// Finds the keys outside groups whose runs fail. Only events record those failures.
import { connection } from "./connection.js";
import * as query from "./queries.js";
import { memoize } from "./store.js";

/** How long a failure is reported, and how long a new grant must last to end that early. */
const reportFor = 15 * 60e3, recoveredAfter = 60e3;

const outsideGroups = memoize((/** @type {API.Event[]} */ failures, /** @type {API.Group[]} */ groups, /** @type {API.Lease[]} */ leases) => {
  const names = new Set(["miw", "workers", "schedules", ...groups.map((g) => g.name)]);
  const last = new Map(failures.map((e) => [e.key ?? "", e]));
  const heldSince = new Map(leases.filter((l) => l.holder && last.has(l.key)).map((l) => [l.key, Date.parse(l.acquired_at ?? "")]));
  return [...last].filter(([key]) => !names.has(key.match(/^([^/]+)\//)?.[1] ?? "")).map(([key, event]) => ({ key, event, heldSince: heldSince.get(key) ?? Infinity }));
});

/** Maps each failing key to the event of its last failure. */
export function failingKeys() {
  const events = query.failures().data?.events ?? [], { asOf } = connection();
  const isRecent = (/** @type {API.Event} */ e) => asOf - Date.parse(e.at) < reportFor;
  const needed = events.length > 0 && isRecent(events[events.length - 1]);
  const groups = needed && query.groups().data, leases = needed && query.leases().data;
  const all = groups && leases ? outsideGroups(events, groups.items, leases.items) : [];
  return new Map(all.filter(({ event, heldSince }) => isRecent(event) && asOf - heldSince < recoveredAfter).map(({ key, event }) => [key, event]));
}
