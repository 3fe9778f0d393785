// Decides how far the data on the page can be trusted.
import { dateTime, parseDuration, plural, roughDuration } from "../lib/format.js";
import { now } from "./api.js";
import * as query from "./queries.js";

/**
 * @typedef {object} Connection
 * @property {"connecting" | "live" | "stale" | "no-quorum" | "disconnected"} state
 * @property {number} asOf the time up to which the data is known to be complete
 * @property {string} [title] of the banner
 * @property {string} [text]
 */

/** The age from which data is marked as stale, in milliseconds. */
const staleAfter = 5000;

/** @returns {Connection} */
export function connection() {
  const { data: status, error, loadedAt } = query.status();
  if (!status) {
    return error ? { state: "disconnected", asOf: now(), title: "Disconnected", text: `${sentence(error.message)} Retrying.` } : { state: "connecting", asOf: now() };
  }
  const age = performance.now() - loadedAt + parseDuration(status.age ?? ""), asOf = now() - age;
  const stale = `The data is stale: it is from ${status.node_id}` + (status.age ? `, as of ${dateTime(asOf)} (${roughDuration(age)} ago).` : ", and its age is unknown.");
  if (error) return { state: "disconnected", asOf, title: "Disconnected", text: `${sentence(error.message)} Retrying. ${stale}` };
  const { voters, alive, ok } = status.quorum;
  if (!ok && voters === 0) return { state: "no-quorum", asOf, title: "No cluster", text: sentence(status.ready_reason ?? "the node has not joined a cluster") };
  if (!ok) {
    const cause = 2 * alive > voters
      ? `${status.node_id} knows no leader. An election takes a few seconds; if this lasts, a majority of the voters is unreachable.`
      : `${status.node_id} reaches ${alive} of ${plural(voters, "voter")} and needs ${Math.floor(voters / 2) + 1}.`;
    return { state: "no-quorum", asOf, title: "No quorum", text: `${cause} Without a quorum, nothing is granted and running work stops within its session TTL. ${stale}` };
  }
  if (age > staleAfter || !status.age) return { state: "stale", asOf, title: "Stale data", text: `${status.ready_reason ? sentence(status.ready_reason) : ""} ${stale}` };
  return { state: "live", asOf: now() };
}

/**
 * Makes a sentence of an error message, without its code.
 * @param {string} message
 */
export const sentence = (message) => message.replace(/^[a-z]+_[a-z]+: /, "").replace(/^(the|this|a|every|no|nobody|there|its?|automatic|cannot|waiting) /, (word) => word[0].toUpperCase() + word.slice(1)).replace(/\.?$/, ".");
