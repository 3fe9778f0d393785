// The dialog that confirms a change before it is sent.
import { h, render } from "../lib/dom.js";
import { APIError, path, post } from "./api.js";
import { sentence } from "./connection.js";
import { withNames } from "./owners.js";
import { invalidate } from "./store.js";

/**
 * @typedef {import("../lib/dom.js").Child} Child
 *
 * @typedef {object} Field a text input, or a choice if it has options
 * @property {string} name of the field in the request
 * @property {string} label
 * @property {[value: string, text: string][]} [options]
 *
 * @typedef {object} Change
 * @property {string} verb
 * @property {string} subject
 * @property {string} effect
 * @property {string[]} route the segments after /v1/
 * @property {object} [body]
 * @property {number} [etag] of the subject as the user saw it; the node refuses the change if it has another
 * @property {Field[]} [fields]
 * @property {() => Promise<Child>} [preview] must finish before the change can be confirmed
 */

let toastTimer = 0;

/** @param {string} text */
function toast(text) {
  const element = /** @type {HTMLElement} */ (document.getElementById("toast"));
  render(element, h("p", null, text));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => render(element), 5000);
}

/** @param {Field} field */
function input({ name, label, options }) {
  return h("label", null, label, options
    ? h("select", { name }, options.map(([value, text]) => h("option", { value }, text)))
    : h("input", { name, autocomplete: "off", maxlength: "200" }));
}

/** @param {Change} change */
export function confirm({ verb, subject, effect, route, body, etag, fields = [], preview }) {
  const dialog = document.createElement("dialog");
  /** @type {{busy: boolean, preview?: Child, error: string, uncertain?: {request: string, key: string}}} */
  const state = { busy: Boolean(preview), error: "", preview: preview && h("p", { class: "empty", "aria-busy": "true" }, "Computing the preview…") };

  /** @param {Partial<typeof state>} changes */
  function update(changes) {
    Object.assign(state, changes);
    render(dialog, h("form", { onsubmit: submit },
      h("h2", { id: "dialog-title" }, `${verb} ${subject}?`), h("p", null, effect), h("div", null, state.preview),
      fields.length > 0 && h("div", { class: "fields" }, fields.map(input)),
      h("footer", null,
        state.error && h("p", { class: "error", role: "alert" }, state.error),
        h("div", { class: "controls" },
          h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
          h("button", { type: "submit", class: "primary", "aria-disabled": String(state.busy) }, verb)))));
  }

  /** @param {SubmitEvent} e */
  async function submit(e) {
    e.preventDefault();
    if (state.busy) return;
    const values = [...new FormData(/** @type {HTMLFormElement} */ (e.target))].filter(([, value]) => value !== "");
    const payload = { ...body, ...Object.fromEntries(values), by: "dashboard" }, request = JSON.stringify(payload);
    // Repeating a request whose outcome is unknown must not apply it twice.
    const key = state.uncertain?.request === request ? state.uncertain.key : crypto.getRandomValues(new Uint32Array(4)).join("-");
    update({ busy: true, error: "" });
    try {
      await post(path(["v1", ...route]), payload, { "Idempotency-Key": key, ...(etag && { "If-Match": `"${etag}"` }) });
      dialog.close();
      toast(`${verb} ${subject}: accepted.`);
    } catch (thrown) {
      const { code, message } = /** @type {APIError} */ (thrown);
      const unknown = code === "uncertain" || code === "unreachable";
      const outcome = unknown ? "The change may have been applied." : state.uncertain ? "An earlier attempt may have been applied." : "Nothing was changed.";
      const cause = code === "etag_mismatch" ? `${subject} has changed since the page showed it. Cancel, and check it again.` : sentence(withNames(message));
      const error = `${cause} ${outcome}`;
      update({ busy: false, error: error + (unknown ? " Confirming again here does not apply it twice." : ""), uncertain: unknown ? { request, key } : state.uncertain });
      if (!dialog.open) toast(`${verb} ${subject}: ${error}`);
    }
    invalidate("resync");
  }

  update({});
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  preview?.().catch((error) => h("p", { class: "error" }, "There is no preview. " + sentence(error instanceof APIError ? error.message : String(error))))
    .then((child) => update({ busy: false, preview: child }));
}
