import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { isUnwantedWorker, workerEnding } from "../app/ending.js";
import { keyHref, keyName } from "../app/keys.js";
import { findOwner, ownerLink, ownerName, withNames } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href, route, setParams } from "../app/route.js";
import { search, searchBox, table } from "../app/table.js";
import { clock, dim, heading, link, loaded, section } from "../app/widgets.js";

const limit = 1000;

const families = ["lease", "workload", "group", "worker", "schedule", "job", "instance", "session", "member", "leader"];

/** @param {API.Event} e */
const detail = (e) => [
  e.reason, e.to && "to " + ownerName(findOwner(e.to)), e.by && "by " + e.by, e.detail && withNames(e.detail), e.error?.message,
  e.term && "term " + e.term, e.version && "state version " + e.version, e.certain && "for at least " + e.certain,
].filter(Boolean).join(", ");

/** @param {API.Event} e */
function endingDetail(e) {
  const { outcome, text } = workerEnding(e.key, e.revision, e.at);
  return [e.reason !== "moved" && e.reason, outcome, text].filter(Boolean).join(", ");
}

/** @param {API.Event} e */
function subject(e) {
  if (!e.key) return "";
  if (e.type.startsWith("group.")) return link(href(["groups", e.key]), e.key);
  return link(keyHref(e.key), e.type.startsWith("worker.") ? "workers/" + e.name : keyName(e.key));
}

/** @param {API.Event} e */
function actor(e) {
  if (e.instance_id) return ownerLink(e);
  return e.type.startsWith("worker.") ? e.node_id : e.name || e.node_id;
}

/**
 * @param {API.Event[]} events
 * @param {boolean} withKey
 */
export const eventTable = (events, withKey) => table([...events].reverse(), {
  key: (e) => `${e.revision}.${e.position}`, none: "The cluster has kept no such event.",
  columns: {
    Time: (e) => clock(e.at),
    Type: (e) => h("span", { class: /failed|stuck|overlap|expired/.test(e.type) ? "type error" : "type" }, e.type),
    ...(withKey ? { Key: subject } : {}),
    Who: actor,
    Detail: (e) => dim(isUnwantedWorker(e, e.detail) ? endingDetail(e) : detail(e)),
  },
});

export function eventsView() {
  const { type = "", key, after } = route().params;
  const result = query.events({ limit, type, key, after }, after ? /^$/ : undefined), newest = result.data?.revision;
  const button = (/** @type {string} */ text, /** @type {string} */ from) => h("button", { type: "button", onclick: () => setParams({ after: from, page: "" }) }, text);
  return [
    heading(key ? [link(href(["events"]), "Events"), dim(" / "), keyName(key)] : "Events", searchBox("Search events"),
      h("select", { "aria-label": "Type", value: type, onchange: (/** @type {{target: HTMLSelectElement}} */ e) => setParams({ type: e.target.value, page: "" }) },
        h("option", { value: "" }, "All types"), families.map((family) => h("option", { value: family + ".*" }, family))),
      after ? button("Follow", "") : button("Freeze", newest ? `${newest + 1}.0` : "")),
    section(null, loaded(result, ({ events, next }) => [
      eventTable(search(events, (e) => [e.type, e.key, keyName(e.key ?? ""), e.node_id, e.name, e.instance_id, e.reason, e.by, e.detail]), true),
      next && h("div", { class: "pager" }, `The search covers these ${number(limit)} events.`, button("Load older events", next)),
    ])),
  ];
}
