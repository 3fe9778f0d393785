// Says why the grant of a worker ended. The cluster records "moved by group: unwanted" whether the
// worker failed, stopped or was deleted, so the cause comes from the worker's own events.
import * as query from "./queries.js";
import { note } from "./widgets.js";

/**
 * @param {{key?: string, by?: string}} item a grant or an event
 * @param {string | undefined} reason
 */
export const isUnwantedWorker = ({ key, by }, reason) => Boolean(key?.startsWith("workers/")) && by === "group" && reason === "unwanted";

/**
 * Returns what had last ended the work of a worker at a revision, which has the given time.
 * @param {string | undefined} key
 * @param {number} revision
 * @param {string} at
 * @returns {{outcome: string, text: string}}
 */
export function workerEnding(key, revision, at) {
  const event = query.workerEndings().data?.events.filter((e) => e.key === key && e.revision <= revision).pop();
  if (event) return { outcome: event.type.replace("worker.", ""), text: event.error?.message ?? note(event) };
  // The cluster drops old events, but a worker that has not changed since then still has its failure.
  const w = query.workers().data?.items.find((w) => "workers/" + w.worker_id === key);
  if (w?.state === "failed" && Date.parse(w.changed_at) <= Date.parse(at)) return { outcome: "failed", text: w.error?.message ?? "" };
  return { outcome: "ended", text: "the worker stopped, failed or was deleted" };
}

/**
 * Returns how a grant ended, if it has, and who or what caused that.
 * @param {API.Grant} g
 */
export function grantEnding(g) {
  if (!isUnwantedWorker(g, g.reason)) return { outcome: g.end_reason, text: note(g) };
  return g.ended_at && g.end_reason === "moved" ? workerEnding(g.key, g.ended_revision ?? 0, g.ended_at) : { outcome: g.end_reason, text: "the run was asked to stop" };
}
