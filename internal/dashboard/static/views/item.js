// The sections that the pages of a lease, a workload, a worker and a schedule share.
import { h } from "../lib/dom.js";
import { dateTime, duration, plural } from "../lib/format.js";
import { repeatAction } from "../app/actions.js";
import { attentionFor, pausedSingletons, stuckText } from "../app/attention.js";
import { downtimeText } from "../app/chart.js";
import { sentence } from "../app/connection.js";
import { grantEnding } from "../app/ending.js";
import { findOwner, ownerLink, ownerName, withNames } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { runDetail } from "../app/runs.js";
import { table } from "../app/table.js";
import { ago, badge, clock, dim, empty, facts, link, loaded, markText, note, section } from "../app/widgets.js";
import { eventTable } from "./events.js";
import { timeline } from "./timeline.js";

/**
 * Finds the workload whose lease has the key, which is GROUP/WORKLOAD.
 * @param {string} key
 */
export function findWorkload(key) {
  const [, name, rest] = key.match(/^([^/]+)\/(.+)$/s) ?? [];
  const group = name ? query.groups(rest).data?.items.find((g) => g.name === name) : undefined;
  return { group, workload: group?.workloads[0] };
}

/**
 * Finds the singleton whose lease has the key, which is KEY or KEY#SLOT. One that is paused or
 * waits for a retry has no lease.
 * @param {string} leaseKey
 */
export function findSingleton(leaseKey) {
  const { data } = query.lease(leaseKey), lease = data?.leases[0], withoutSlot = leaseKey.replace(/#\d+$/, "");
  const pauseOf = (/** @type {string} */ key) => pausedSingletons().find((p) => p.key === key);
  const key = (lease ? lease.limit : !pauseOf(leaseKey) && pauseOf(withoutSlot)) ? withoutSlot : leaseKey, pause = pauseOf(key);
  const isPossible = data && !lease?.holder && attentionFor(leaseKey) && !mayBeWorkload(leaseKey);
  return pause || lease?.singleton || (isPossible && query.singleton(key).data) ? { key, pause, why: query.singleton(key).data } : undefined;
}

/**
 * Reports whether the key may be that of a workload, which is unknown until the groups have loaded.
 * @param {string} key
 */
const mayBeWorkload = (key) => key.includes("/") && (query.groups().data?.items.some((g) => key.startsWith(g.name + "/")) ?? true);

/**
 * @param {string} key
 * @param {Record<string, import("../lib/dom.js").Child>} details
 * @param {import("../lib/dom.js").Child} [extra] follows the status
 * @param {API.Schedule} [schedule] set on the page of a schedule
 */
export function itemSections(key, details, extra, schedule) {
  const result = query.lease(key), lease = result.data?.leases[0], { group, workload } = findWorkload(key);
  const runs = query.job(key).data?.jobs[0]?.recent ?? [];
  const { State, ...rest } = details, singleton = findSingleton(key), pause = (workload ?? singleton)?.pause;
  // A worker that should not run is not in its group, but the node still explains it.
  const placed = key.startsWith("workers/") ? { group: "workers", workload: key.slice("workers/".length) } : group && workload && { group: group.name, workload: workload.key };
  return [
    h("div", { class: "columns" },
      section("Status", facts({
        State,
        Owner: result.data && ownerLink(lease?.holder),
        Granted: lease?.holder && ago(lease.acquired_at),
        Token: lease?.holder && lease.token,
        "Moving to": lease?.successor && [ownerLink(findOwner(lease.successor)), " ", withNames(note(lease))],
        Pinned: workload?.pin && [ownerLink(workload.pin), " ", markText(workload.pin)],
        Paused: pause && markText(pause),
        ...rest,
        Stuck: lease?.stuck && [stuckText(lease.stuck), lease.stuck.detail && h("pre", null, lease.stuck.detail)],
      })),
      section("Why here", placed
        ? loaded(query.why(placed.group, placed.workload), explanation)
        : singleton?.why ? explanation(singleton.why) : loaded(result, () => reasons(leaseReasons(lease))))),
    extra,
    runs.length > 0 && section("Runs", runTable(runs, schedule)),
    section("History", loaded(query.history(1000, key), (history) =>
      (history.entries.length > 0 ? [timeline([[key, history.entries]], history, Infinity), grantTable(history.entries)] : empty("The cluster has no record of a grant.")))),
    section(["Events", link(href(["events"], { key }), "All events of this key")], loaded(query.events({ limit: 10, key }), ({ events }) => eventTable(events, false))),
  ];
}

/** @param {string[]} all */
const reasons = (all) => h("ul", { class: "reasons" }, all.map((reason) => h("li", null, sentence(withNames(reason)))));

/** @param {API.Why} why */
const explanation = (why) => [reasons(why.because), why.instances.length > 0 && table(why.instances, {
  key: (i) => i.instance_id, name: (i) => ownerName(findOwner(i.instance_id)), param: "instances", size: 8, none: "",
  columns: { Instance: (i) => ownerLink(findOwner(i.instance_id)), Eligible: (i) => (i.can ? "yes" : "no"), Reason: (i) => dim(withNames(i.because)) },
})];

/**
 * Explains the owner of a key that no group places.
 * @param {API.Lease | undefined} lease
 */
function leaseReasons(lease) {
  if (!lease) return ["Nobody holds the key. Instances that are draining or cordoned cannot get it"];
  if (lease.group) return [`The group ${lease.group} granted the key`];
  const waiting = lease.waiters ? `The queue has ${plural(lease.waiters, "waiter")}` : "Nobody waits for the key, so the work has no standby";
  if (!lease.holder) return [`The key is barred by ${lease.min_hold ? "a minimum hold of " + lease.min_hold : "a lock delay"}`, waiting];
  return [
    `${ownerName(lease.holder)} acquired the key, and keeps it until it releases it or its session ends`,
    "No group places this key. A singleton goes to the waiting replica with the least work, and a lock to the first waiter, unless a move names another",
    ...(lease.state === "held" ? [] : [`The holder has been asked to stop ${note(lease)}`.trim()]),
    waiting,
  ];
}

/** @param {{at: string, ended_at?: string}} period */
const length = ({ at, ended_at }) => (ended_at ? duration(Date.parse(ended_at) - Date.parse(at)) : dim("–"));

/** @param {API.Grant[]} grants */
const grantTable = (grants) => table([...grants].reverse(), {
  key: (g) => `${g.token} ${g.end_reason}`, param: "grants", size: 10, none: "",
  columns: {
    Granted: (g) => clock(g.granted_at),
    Owner: (g) => ownerLink(g),
    Ended: (g) => {
      const { outcome = "held", text } = grantEnding(g);
      return [badge(outcome), dim(withNames(text))];
    },
    "Held for#": (g) => length({ at: g.granted_at, ended_at: g.ended_at }),
    "Downtime before#": (g) => downtimeText(g) || dim(g.former_token ? g.downtime_kind ?? "unknown" : "–"),
    "Token#": (g) => dim(g.token),
  },
});

/** @param {API.Run} run */
export const runOutcome = (run) => (run.outcome === "started" ? badge("running") : badge(run.outcome));

/**
 * @param {API.Run[]} runs
 * @param {API.Schedule} [schedule]
 */
const runTable = (runs, schedule) => table([...runs].reverse(), {
  key: (r) => `${r.at} ${r.due} ${r.attempt}`, param: "runs", size: 10, none: "",
  columns: {
    Started: (r) => clock(r.at),
    ...(schedule ? { Due: (/** @type {API.Run} */ r) => r.due && h("time", { datetime: r.due }, dateTime(Date.parse(r.due))) } : {}),
    Outcome: runOutcome,
    Owner: (r) => ownerLink(r),
    "Duration#": length,
    Detail: (r) => dim(runDetail(r)),
    ...(schedule ? { Actions: (/** @type {API.Run} */ r) => repeatAction(schedule, r) } : {}),
  },
});
