// The versions of a worker's code.
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { ago, dim, note } from "./widgets.js";

/**
 * Returns the code that a worker has loaded, the code before that, and the code that is loading or
 * has failed to load. The choice of previous must match workercode.Previous, which a rollback uses.
 * @param {API.Worker} w
 * @returns {{current?: API.Code, previous?: API.Code, pending?: API.Code}}
 */
export function codeOf(w) {
  const newestFirst = [...w.history].reverse();
  if (!w.next && (w.state === "loading" || w.state === "load_failed")) return { pending: newestFirst[0] }; // nothing was ever loaded
  return {
    current: newestFirst.find((c) => c.source === w.source && c.sha256 === w.sha256 && c.size === w.size) ?? w,
    previous: newestFirst.find((c) => (c.size && c.sha256 !== w.sha256) || (w.runtime === "func" && c.source !== w.source)),
    pending: w.next,
  };
}

/** @param {API.Code} code */
export const codeText = ({ source, sha256, size, by, at }) => [
  h("div", null, source),
  sha256 && source !== "sha256:" + sha256 && h("div", null, h("code", { class: "label" }, "sha256:" + sha256)),
  h("div", null, dim(size ? plural(size, "byte") : "", size && at ? ", " : "", at && ["added ", ago(at), " ", note({ by })])),
];
