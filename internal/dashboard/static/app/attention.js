// Decides what needs an operator's attention.
import { dateTime, duration, number, parseDuration, plural, roughDuration } from "../lib/format.js";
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

/** How long a due time may pass without a run, which allows for jitter and a change of owner. */
const scheduleGrace = 60e3;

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
export function statusProblems({ node_id: subject, warnings, quorum, ready, ready_reason, grant_bar }) {
  /** @type {Problem[]} */
  const all = warnings.map((text) => ({ tone: "warn", kind: "warning", subject, text }));
  if (!quorum.ok) all.push({ tone: "bad", kind: "no quorum", subject, text: "Nothing is granted, and running work stops." });
  else if (!ready) all.push({ tone: "warn", kind: "not ready", subject, text: ready_reason ?? "" });
  if (grant_bar) all.push({ tone: "warn", kind: "recovering", subject: "cluster", text: `Nothing is granted for ${grant_bar} after the recovery.` });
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
    return [{ tone: status === "inactive" ? "warn" : "bad", kind, subject: count === 1 ? keyName(key) : `${keyName(key)} and ${number(count - 1)} more`, text, href: target }];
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
  const kind = workerState(w), failed = ["failing", "failed", "load_failed"].includes(kind);
  if (!failed && kind !== "unowned" && !(w.lacks && w.start_requested)) return [];
  return [{ tone: failed ? "bad" : "warn", kind, subject: w.name, text: workerTrouble(w) || "No instance runs it.", href: href(["workers", w.worker_id]) }];
}

/**
 * @param {API.Schedule} s
 * @param {number} now
 * @returns {Problem[]}
 */
export function scheduleProblems(s, now) {
  const item = { subject: s.name, href: href(["schedules", s.name]) }, late = now - Date.parse(s.next_due ?? "");
  if (s.status === "paused") return [];
  if (s.status === "undeclared") return [{ ...item, tone: "warn", kind: "undeclared", text: "No running instance has the schedule. If it was removed, run miwnode forget." }];
  if (late > scheduleGrace) {
    const cause = s.status === "running" ? "The previous run has not ended." : s.owner ? "" : "It has no owner.";
    return [{ ...item, tone: s.status === "running" ? "warn" : "bad", kind: "missed", text: `A run was due ${roughDuration(late)} ago. ${cause}` }];
  }
  if (s.status === "unassigned") return [{ ...item, tone: "warn", kind: "unowned", text: "No instance runs the schedule." }];
  const run = s.last_run;
  if (run?.outcome === "failed") return [{ ...item, tone: "bad", kind: "failing", text: `The last run failed${run.detail ? ": " + run.detail : "."}` }];
  return run?.outcome === "lost" ? [{ ...item, tone: "warn", kind: "lost", text: "The last run lost its owner before it ended." }] : [];
}

/**
 * @param {API.Event} e
 * @returns {Problem[]}
 */
export const overlapProblems = ({ key = "", at, certain }) => [{
  tone: "bad", kind: "overlap", subject: keyName(key), href: keyHref(key),
  text: `Two runs overlapped for at least ${duration(parseDuration(certain ?? ""))}, reported at ${dateTime(Date.parse(at))}.`,
}];
