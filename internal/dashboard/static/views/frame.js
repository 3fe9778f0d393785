// The header and the banner around every view.
import { h } from "../lib/dom.js";
import { hasToken, recall } from "../app/api.js";
import { sentence } from "../app/connection.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { changed, refreshFailure } from "../app/store.js";
import { signOut } from "./signin.js";

/** @typedef {import("../app/connection.js").Connection} Connection */

const themeKey = "miwnode.theme", { style } = document.documentElement;

style.colorScheme = recall(() => localStorage.getItem(themeKey)) ?? "";

/** Switches between the system's theme and the other one. */
function switchTheme() {
  style.colorScheme = style.colorScheme ? "" : matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  recall(() => localStorage.setItem(themeKey, style.colorScheme));
  changed();
}

const stateNames = { connecting: "Connecting", live: "Live", stale: "Stale", "no-quorum": "No quorum", disconnected: "Disconnected" };

/**
 * @param {[id: string, title: string][]} tabs
 * @param {string} current
 * @param {Connection} [connection] if signed in
 */
export function header(tabs, current, connection) {
  const node = connection && query.status().data?.node_id;
  return h("header", null, h("div", null,
    h("a", { class: "brand", href: href([]) }, h("img", { src: "icon.svg", alt: "", width: "18", height: "18" }), "miwnode"),
    h("nav", { "aria-label": "Views" }, tabs.map(([id, title]) => h("a", { href: href(id ? [id] : []), "aria-current": id === current && "page" }, title))),
    h("div", { class: "controls" },
      connection && h("span", { class: "connection " + connection.state }, stateNames[connection.state], node && h("span", { class: "dim" }, " · " + node)),
      query.access().data?.role === "read" && h("span", { class: "badge" }, "read-only"),
      h("button", { type: "button", onclick: switchTheme }, "Theme"),
      connection && hasToken() && h("button", { type: "button", onclick: signOut }, "Sign out"))));
}

/**
 * Explains why the data is not current. It must be called after the view.
 * @param {Connection} connection
 */
export function banner({ state, title, text }) {
  const failure = refreshFailure();
  if (title) return h("div", { class: "banner " + state }, h("b", { role: "alert" }, title), " ", text);
  return failure && h("div", { class: "banner stale" }, h("b", { role: "alert" }, "Stale data"), " Part of this page could not be refreshed. ", sentence(failure));
}
