// Tables, with their search and paging. Both are kept in the route, so they can be linked to.
import { h } from "../lib/dom.js";
import { number, sortedByName } from "../lib/format.js";
import { route, setParams } from "./route.js";
import { empty } from "./widgets.js";

/** @typedef {import("../lib/dom.js").Child} Child */

export const searchText = () => (route().params.q ?? "").trim();

/** @param {string} placeholder */
export const searchBox = (placeholder) => h("input", {
  type: "search", placeholder, "aria-label": placeholder, "aria-keyshortcuts": "/", value: route().params.q ?? "", spellcheck: "false",
  oninput: (/** @type {{target: HTMLInputElement}} */ e) => setParams({ q: e.target.value, page: "" }),
});

/**
 * Returns the items whose fields contain every word of the search.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => unknown[]} fields
 */
export function search(items, fields) {
  const words = searchText().toLowerCase().split(/\s+/).filter(Boolean);
  if (words.length === 0) return items;
  return items.filter((item) => {
    const text = fields(item).filter(Boolean).join("\n").toLowerCase();
    return words.every((word) => text.includes(word));
  });
}

/**
 * Returns the items of the page that a parameter of the route selects, and the paging controls.
 * @template T
 * @param {T[]} items
 * @param {string} param
 * @param {number} size
 */
export function paginate(items, param, size) {
  const pages = Math.ceil(items.length / size);
  const page = Math.max(1, Math.min(parseInt(route().params[param]) || 1, pages)), first = (page - 1) * size;
  const shown = items.slice(first, first + size);
  const button = (/** @type {string} */ text, /** @type {number} */ to) =>
    h("button", { type: "button", disabled: to < 1 || to > pages, onclick: () => setParams({ [param]: to > 1 ? String(to) : "" }) }, text);
  const pager = pages > 1 && h("div", { class: "pager" },
    `${number(first + 1)}–${number(first + shown.length)} of ${number(items.length)}`, button("Previous", page - 1), button("Next", page + 1));
  return { shown, pager };
}

/**
 * A column's title is its key. A title that ends in # marks a column of numbers, and a title of
 * "Actions" is hidden.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} key
 * @param {Record<string, (item: T) => Child>} columns
 */
export function grid(items, key, columns) {
  const all = Object.entries(columns).map(([title, cell]) =>
    ({ title: title.replace(/#$/, ""), cell, props: { class: title.endsWith("#") ? "number" : title === "Actions" ? "actions" : undefined } }));
  return h("div", { class: "scroll" }, h("table", null,
    h("thead", null, h("tr", null, all.map(({ title, props }) => h("th", { ...props, scope: "col" }, h("span", null, title))))),
    h("tbody", null, items.map((item) => h("tr", { key: key(item) }, all.map(({ title, cell, props }) => h("td", { ...props, "data-title": title }, cell(item))))))));
}

/**
 * A grid with paging. If name is given, it orders the rows.
 * @template T
 * @param {T[]} items
 * @param {{key: (item: T) => string, name?: (item: T) => string, none: Child, columns: Record<string, (item: T) => Child>, param?: string, size?: number}} spec
 */
export function table(items, { key, name, none, columns, param = "page", size = 50 }) {
  if (items.length === 0) return empty(searchText() && param === "page" ? `Nothing matches “${searchText()}”.` : none);
  const { shown, pager } = paginate(name ? sortedByName(items, name) : items, param, size);
  return [grid(shown, key, columns), pager];
}
