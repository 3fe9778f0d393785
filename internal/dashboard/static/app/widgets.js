// Small elements that the views share.
import { h } from "../lib/dom.js";
import { dateTime, roughDuration } from "../lib/format.js";
import { now } from "./api.js";
import { sentence } from "./connection.js";

/** @typedef {import("../lib/dom.js").Child} Child */

/** @type {Record<string, string>} */
const tones = Object.fromEntries([
  ...["held", "active", "running", "alive", "idle", "succeeded", "done"].map((state) => [state, "good"]),
  ...["transferring", "revoked", "suspect", "draining", "cordoned", "paused", "loading", "unowned", "unassigned", "retrying", "waiting", "skipped"].map((state) => [state, "warn"]),
  ...["stalled", "stuck", "overdue", "refused", "failed", "failing", "load_failed", "dead", "lost", "expired", "crashed", "overlap", "held back"].map((state) => [state, "bad"]),
]);

/** @param {string} state */
export const badge = (state, text = state) => h("span", { class: "badge " + (Object.hasOwn(tones, state) ? tones[state] : "") }, text);

/** @param {Child[]} children */
export const dim = (...children) => h("span", { class: "dim" }, children);

/**
 * @param {string} target
 * @param {string} text
 */
export const link = (target, text) => h("a", { href: target }, text);

/** @param {Child} text */
export const empty = (text) => h("p", { class: "empty" }, text);

/**
 * Shows a time relative to now.
 * @param {string | undefined} time
 */
export function ago(time) {
  if (!time) return dim("–");
  const at = Date.parse(time), since = now() - at;
  return h("time", { datetime: time, title: dateTime(at, 3) }, since > -500 ? roughDuration(since) + " ago" : "in " + roughDuration(-since));
}

/**
 * Shows a time of day.
 * @param {string | undefined} time
 */
export const clock = (time) => (time ? h("time", { datetime: time }, dateTime(Date.parse(time), 3)) : dim("–"));

/**
 * Says who made a change and why.
 * @param {{by?: string, reason?: string} | undefined} change
 */
export const note = (change) => [change?.by && "by " + change.by, change?.reason].filter(Boolean).join(": ");

/**
 * Names the state of paused work. The cluster pauses a workload that kills its process, and the
 * node lists that as "held", which here is the state of a healthy lease.
 * @param {API.Mark} pause
 */
export const pauseState = (pause) => (pause.by === "crash-hold" ? "held back" : "paused");

/** @param {API.Mark} mark */
export const markText = (mark) => [ago(mark.at), " ", note(mark), mark.expires_in && ` (for ${mark.expires_in})`];

/** @param {Record<string, string> | undefined} map */
export const labels = (map) => Object.entries(map ?? {}).map(([name, value]) => h("code", { class: "label" }, `${name}=${value}`));

/**
 * @param {Child} title
 * @param {Child[]} children
 */
export const section = (title, ...children) => h("section", null, title && h("h2", null, title), children);

/**
 * The heading of a view, with its controls.
 * @param {Child} title
 * @param {Child[]} controls
 */
export const heading = (title, ...controls) => h("div", { class: "heading" }, h("h1", { tabindex: "-1" }, title), h("div", { class: "controls" }, controls));

/**
 * Lists the facts that have a value.
 * @param {Record<string, Child>} all
 */
export const facts = (all) => h("dl", null, Object.entries(all).map(([name, value]) =>
  (Array.isArray(value) ? value.length > 0 : Boolean(value)) && [h("dt", null, name), h("dd", null, value)]));

/**
 * Shows the data of a query, or why there is none.
 * @template T
 * @param {import("./store.js").Result<T>} result
 * @param {(data: T) => Child} show
 * @returns {Child}
 */
export function loaded({ data, error }, show) {
  if (error && (!data || error.code === "not_found")) return empty(sentence(error.message));
  return data ? show(data) : h("p", { class: "empty", "aria-busy": "true" }, "Loading…");
}
