import { h } from "../lib/dom.js";
import { hasToken, post, setToken } from "../app/api.js";
import { changed, clear } from "../app/store.js";
import { heading, section } from "../app/widgets.js";

/** Why the last attempt to sign in failed, if the node's response does not tell. */
let failure = "";

/**
 * Exchanges the one-time code in a link of miwnode ui or miwnode demo for a token. It removes the
 * code from the address first.
 */
export async function redeemLink() {
  const code = location.hash.match(/^#code=(.*)/)?.[1];
  if (code === undefined) return;
  history.replaceState(null, "", "#/");
  failure = await post("ui/session", { code }).then(({ token }) => (setToken(token, true), ""), () => "The link is wrong or has been used.");
  clear();
}

/** @param {SubmitEvent} e */
function submit(e) {
  e.preventDefault();
  const token = String(new FormData(/** @type {HTMLFormElement} */ (e.target)).get("token")).trim();
  if (!/^[!-~]+$/.test(token)) {
    failure = "A token has only printable ASCII characters and no spaces. Copy one line of the token file.";
    changed();
    return;
  }
  failure = "";
  setToken(token);
  clear();
}

export function signOut() {
  setToken("");
  clear();
}

/** @param {API.Access} access */
export function signInView(access) {
  const error = (/** @type {string | false} */ text) => text && h("p", { class: "error", role: "alert" }, text);
  if (access.sign_in === "link") {
    return h("div", { class: "signin" }, heading("Sign in"), section(null, error(failure),
      h("p", null, "Open the newest link that ", h("code", null, "miwnode ui"), " or ", h("code", null, "miwnode demo"), " has printed. Each link works once.")));
  }
  const refusal = access.role === "client" ? "That is a client token, which cannot read the cluster's state." : hasToken() && "The node does not accept that token.";
  return h("div", { class: "signin" }, heading("Sign in"), section(null, h("form", { onsubmit: submit },
    h("label", null, "API token", h("input", { name: "token", type: "password", required: true, autofocus: true, autocomplete: "off" })),
    error(failure || refusal),
    h("p", { class: "hint" }, "Use a token from the node's ", h("code", null, "--api-read-token-file"), ", or from its ", h("code", null, "--api-token-file"),
      " to make changes. It is kept until you close this tab."),
    h("button", { type: "submit", class: "primary" }, "Sign in"))));
}
