// Draws the runs of schedules and workers on the timeline.
import { dateTime, number, period, plural } from "../lib/format.js";
import { ownerName } from "./owners.js";

/** @typedef {import("../timeline/paint.js").Bar} Bar */

/** The number of runs that the cluster keeps for a job. */
const maxRecent = 32;

/** The colors of the outcomes. Later ones are drawn over earlier ones, so that no failure is hidden. */
const colors = new Map([["succeeded", "good"], ["started", "own"], ["skipped", "fault"], ["lost", "bad"], ["failed", "bad"]]);

/** @param {API.Run} r */
export const runDetail = (r) =>
  [r.manual && "triggered", r.skipped && plural(r.skipped, "due time"), (r.attempt ?? 0) > 1 && `attempt ${r.attempt}`, r.detail].filter(Boolean).join(", ");

/**
 * Returns a mark for each run, and hatching over the owners from a failure to the next success.
 * @param {string} name
 * @param {API.Run[]} recent
 * @param {API.Schedule} schedule
 * @param {number} since the schedule's first grant
 * @param {number} now
 * @returns {Bar[]}
 */
export function runBars(name, recent, { counts, last_success_at }, since, now) {
  const start = (/** @type {API.Run} */ r) => Date.parse(r.at);
  const end = (/** @type {API.Run} */ r) => (r.ended_at ? Date.parse(r.ended_at) : Math.max(now, start(r)));
  /** @type {Bar[]} */
  const bars = [];
  const earlier = (/** @type {string} */ outcome) => Math.max(0, (counts[outcome] ?? 0) - recent.filter((r) => r.outcome === outcome).length);
  if (recent.length >= maxRecent && since < start(recent[0])) {
    const before = { a: since, b: start(recent[0]) }, failed = earlier("failed"), succeeded = earlier("succeeded");
    const tip = () => [name + ": earlier runs", `${number(succeeded)} succeeded, ${number(failed)} failed`, "Their times are not kept."];
    bars.push({ ...before, color: failed ? "fault" : "own", alpha: 0.2, level: 1, tip });
    const lastSuccess = Math.max(since, Date.parse(last_success_at ?? "") || 0);
    if (failed && (!succeeded || lastSuccess < before.b)) bars.push({ a: succeeded ? lastSuccess : since, b: before.b, color: "bad", style: "gap", tip });
  }
  /** @type {Bar | undefined} */
  let failing;
  for (const r of recent) {
    if (r.outcome === "failed" && !failing) {
      failing = { a: start(r), b: now, color: "bad", style: "gap", tip: () => [name + ": failing", "from " + dateTime(start(r), 3), r.detail ?? ""] };
      bars.push(failing);
    } else if (r.outcome === "succeeded" && failing) {
      failing.b = start(r);
      failing = undefined;
    }
  }
  for (const [outcome, color] of colors) {
    for (const r of recent.filter((r) => r.outcome === outcome)) {
      bars.push({
        a: start(r), b: end(r), color, level: 1, style: color === "bad" ? "failure" : "run",
        tip: () => [
          `${name}: ${r.ended_at ? outcome : "running"} on ${ownerName(r)}`, r.due ? "due " + dateTime(Date.parse(r.due)) : "",
          r.ended_at ? period(start(r), end(r)) : "since " + dateTime(start(r), 3), runDetail(r),
        ],
      });
    }
  }
  return bars;
}

/**
 * Returns hatching from each first failure of a worker to its recovery or the end of the grant.
 * A worker restarts under one grant, so the history does not show these failures.
 * @param {string} name
 * @param {API.Run[]} recent
 * @param {API.Grant[]} grants
 * @param {API.AttentionItem | undefined} problem
 * @param {number} now
 * @returns {Bar[]}
 */
export function restartBars(name, recent, grants, problem, now) {
  /** @type {Bar[]} */
  const bars = [];
  // The node's list remembers the start of a series that is longer than the runs that are kept.
  let since = problem ? Date.parse(problem.since) : Infinity;
  recent.forEach((r, i) => {
    const grant = grants.find((g) => g.token === r.token), next = recent[i + 1]?.token === r.token ? recent[i + 1] : undefined;
    if (grant && r.outcome === "failed") {
      since = Math.min(since, Date.parse(r.at));
      if (next?.outcome === "failed") return;
      const ended = next?.at ?? grant.ended_at, a = Math.max(since, Date.parse(grant.granted_at)), b = ended ? Date.parse(ended) : Math.max(now, a);
      const tip = () => [`${name}: failing on ${ownerName(grant)}`, ended ? period(a, b) : "since " + dateTime(a, 3), r.detail?.split("\n")[0] ?? ""];
      bars.push({ a, b, color: "bad", style: "gap", tip });
    }
    since = Infinity;
  });
  return bars;
}
