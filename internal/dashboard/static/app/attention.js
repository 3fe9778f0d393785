// Decides what needs an operator's attention.
import { dateTime, duration, number, parseDuration, plural, roughDuration } from "../lib/format.js";
import { sentence } from "./connection.js";
import { keyHref, keyName } from "./keys.js";
import { ownerName } from "./owners.js";
import { href } from "./route.js";

/**
 * @typedef {object} Problem
 * @property {"bad" | "warn"} tone
 * @property {string} kind
 * @property {string} subject
 * @property {string} text
 * @property {string} [href]
 */

/** How long a due time may pass without a run, while the schedule has an owner. The API does not tell its jitter. */
const scheduleGrace = 15 * 60e3;

/** The lag, in log entries, from which a member is reported. */
const maxLag = 1000;

/**
 * Groups that have views of their own.
 * @param {API.Group} group
 */
export const isBuiltIn = (group) => group.name === "workers" || group.name === "schedules";

/** @param {API.Workload} w */
export const workloadState = (w) => (w.status === "inactive" ? "unowned" : w.status === "failed" ? "failing" : w.status);

/** @param {API.Worker} w */
export const workerState = (w) => (w.state !== "running" ? w.state : w.pause ? "paused" : w.failing ? "failing" : w.instance_id ? "running" : "unowned");

/** @param {API.Worker} w */
export function workerTrouble(w) {
  if (w.failing) return `${plural(w.failing.count, "failure")} in a row: ${w.failing.error.message}`;
  return w.lacks ?? w.error?.message ?? "";
}

/** @param {API.Workload} w */
export function workloadTrouble(w) {
  if (w.stuck) return stuckText(w.stuck);
  return w.failure && w.status === "failed" ? `${plural(w.failure.count, "failure")} in a row: ${w.failure.error}` : "";
}

/** @param {API.Stuck} stuck */
export const stuckText = (stuck) => `The run was asked to stop, and had not returned at ${dateTime(Date.parse(stuck.at))}.`;

/**
 * @param {API.Status} status
 * @returns {Problem[]}
 */
export function statusProblems({ node_id: subject, warnings, quorum, ready, ready_reason, grant_bar_reason }) {
  /** @type {Problem[]} */
  const all = warnings.map((text) => ({ tone: "warn", kind: "warning", subject, text }));
  if (!quorum.ok && quorum.voters > 0) all.push({ tone: "bad", kind: "no quorum", subject, text: "Nothing is granted, and running work stops." });
  else if (!ready) all.push({ tone: "warn", kind: "not ready", subject, text: sentence(ready_reason ?? "") });
  if (grant_bar_reason) all.push({ tone: "warn", kind: "grants barred", subject: "cluster", text: sentence(grant_bar_reason) });
  return all;
}

/**
 * @param {API.Member} m
 * @param {API.Instance | undefined} instance
 * @param {number} now
 * @returns {Problem[]}
 */
export function memberProblems(m, instance, now) {
  /** @type {Problem[]} */
  const all = [];
  const subject = m.node_id;
  if (m.gossip !== "alive") {
    const silence = m.last_contact ? `, and was last heard from ${roughDuration(parseDuration(m.last_contact))} ago` : "";
    const held = instance?.leases ? ` It keeps ${plural(instance.leases, "lease")} until its session ends.` : "";
    all.push({ tone: m.voter ? "bad" : "warn", kind: "member down", subject, text: `The ${m.voter ? "voter" : "non-voter"} ${m.gossip === "left" ? "has left" : "is " + m.gossip}${silence}.${held}` });
  } else if ((m.lag ?? 0) >= maxLag) {
    all.push({ tone: "warn", kind: "lagging", subject, text: `Its replica is ${number(m.lag ?? 0)} log entries behind.` });
  }
  if (m.certificate_expiring && m.certificate_expires_at) {
    const at = Date.parse(m.certificate_expires_at);
    all.push({ tone: at < now ? "bad" : "warn", kind: "certificate", subject, text: `Its certificate ${at < now ? "expired" : `expires in ${roughDuration(at - now)},`} at ${dateTime(at)}.` });
  }
  return all;
}

/**
 * A drain or cordon is easily forgotten.
 * @param {API.Instance} i
 * @returns {Problem[]}
 */
export function instanceProblems(i) {
  const mark = i.drain ?? i.cordon;
  if (!mark) return [];
  return [{ tone: "warn", kind: i.drain ? "draining" : "cordoned", subject: ownerName(i), text: `It has taken no new work since ${dateTime(Date.parse(mark.at))}${mark.reason ? ": " + mark.reason : "."}` }];
}

/**
 * Reports each state of a group's workloads once.
 * @param {API.Group} group
 * @returns {Problem[]}
 */
export function groupProblems(group) {
  return (isBuiltIn(group) ? ["stuck"] : ["stuck", "failed", "inactive"]).filter((status) => group.counts[status]).flatMap((status) => {
    const count = group.counts[status], first = group.workloads.find((w) => w.status === status);
    if (!first) return [];
    const kind = workloadState(first), key = group.name + "/" + first.key;
    const text = workloadTrouble(first) || (group.members.length === 0 ? "The group has no members." : "No instance runs it.");
    const target = count === 1 ? keyHref(key) : href(["groups", group.name], { q: kind });
    return [{ tone: "bad", kind, subject: count === 1 ? keyName(key) : `${keyName(key)} and ${number(count - 1)} more`, text, href: target }];
  });
}

/**
 * @param {API.Lease} l
 * @returns {Problem[]}
 */
export const leaseProblems = (l) => (l.stuck && !l.group ? [{ tone: "bad", kind: "stuck", subject: l.key, text: stuckText(l.stuck), href: keyHref(l.key) }] : []);

/**
 * @param {API.Worker} w
 * @returns {Problem[]}
 */
export function workerProblems(w) {
  const kind = workerState(w), item = { subject: "workers/" + w.name, href: href(["workers", w.worker_id]), text: workerTrouble(w) || "No instance runs it." };
  if (["failing", "failed", "load_failed", "unowned"].includes(kind) || (w.lacks && w.start_requested)) return [{ ...item, tone: "bad", kind }];
  return kind === "running" && w.error && w.next ? [{ ...item, tone: "warn", kind: "load_failed", text: "It runs its previous code: " + w.error.message }] : [];
}

/**
 * @param {API.Schedule} s
 * @param {number} now
 * @returns {Problem[]}
 */
export function scheduleProblems(s, now) {
  const item = { subject: "schedules/" + s.name, href: href(["schedules", s.name]) }, late = now - Date.parse(s.next_due ?? ""), last = s.last_outcome;
  if (s.status === "paused") return [];
  if (s.status === "undeclared") return [{ ...item, tone: "warn", kind: "undeclared", text: "No running instance has the schedule. If it was removed, run miwnode forget." }];
  if (s.status === "unassigned") {
    return [{ ...item, tone: "bad", kind: late > 0 ? "missed" : "unowned", text: "No instance runs the schedule." + (late > 0 ? ` A run was due ${roughDuration(late)} ago.` : "") }];
  }
  if (last?.outcome === "failed") return [{ ...item, tone: "bad", kind: "failing", text: `The last run failed${last.detail ? ": " + last.detail : "."}` }];
  if (last?.outcome === "lost") return [{ ...item, tone: "warn", kind: "lost", text: "The last run lost its owner before it ended." }];
  if (late > scheduleGrace) {
    return [{ ...item, tone: "warn", kind: "missed", text: `A run was due ${roughDuration(late)} ago.` + (s.status === "running" ? " The previous run has not ended." : "") }];
  }
  if (!last?.skipped || last.detail === "the schedule was paused") return [];
  return [{ ...item, tone: "warn", kind: "missed", text: `It skipped ${plural(last.skipped, "due time")}: ${last.detail}.` }];
}

/**
 * Reports a schedule that is not listed yet, because it has never had an owner.
 * @param {API.Group[]} groups
 * @param {API.Schedule[]} schedules
 * @returns {Problem[]}
 */
export function unlistedScheduleProblems(groups, schedules) {
  const listed = new Set(schedules.map((s) => s.name));
  return (groups.find((g) => g.name === "schedules")?.workloads ?? []).filter((w) => w.status === "inactive" && !listed.has(w.key))
    .map((w) => ({ tone: "bad", kind: "unowned", subject: "schedules/" + w.key, text: "No instance has run the schedule yet." }));
}

/** @param {API.Event} failure */
export const failureText = ({ at, detail }) => `A run failed at ${dateTime(Date.parse(at))}: ${detail}`;

/**
 * @param {[string, API.Event]} failure a key outside groups, and its last failure
 * @returns {Problem}
 */
export const failureProblem = ([key, event]) => ({ tone: "bad", kind: "failing", subject: key, text: failureText(event), href: keyHref(key) });

/**
 * A singleton leaves no trace when nobody can run it, so the cause is reported instead.
 * @param {API.Instance[]} nodes the instances of the nodes
 * @returns {Problem[]}
 */
export const capacityProblems = (nodes) => (nodes.length > 0 && nodes.every((i) => i.draining || i.cordoned)
  ? [{ tone: "bad", kind: "no capacity", subject: "cluster", text: "Every node is draining or cordoned, so no node starts a singleton, a workload or a schedule." }]
  : []);

/**
 * @param {API.Event} e
 * @returns {Problem[]}
 */
export const overlapProblems = ({ key = "", at, certain }) => [{
  tone: "bad", kind: "overlap", subject: keyName(key), href: keyHref(key),
  text: `Two runs overlapped for at least ${duration(parseDuration(certain ?? ""))}, reported at ${dateTime(Date.parse(at))}.`,
}];
