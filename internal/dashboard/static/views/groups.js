import { h } from "../lib/dom.js";
import { loadRate, number } from "../lib/format.js";
import { workloadActions } from "../app/actions.js";
import { isBuiltIn, workloadState, workloadTrouble } from "../app/attention.js";
import { keyHref } from "../app/keys.js";
import { findOwner, ownerColor, ownerLink, ownerName, ownerOf } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href, route, setParams } from "../app/route.js";
import { search, searchBox, searchText, table } from "../app/table.js";
import { ago, badge, dim, facts, heading, labels, link, loaded, note, section } from "../app/widgets.js";
import { marks } from "./members.js";

/** @param {API.Group} group */
const stateCounts = (group) => Object.entries(group.counts).map(([status, count]) => {
  const state = workloadState(/** @type {API.Workload} */ ({ status }));
  return badge(state, `${number(count)} ${state}`);
});

/** @param {API.Group} group */
const hasLoads = ({ members, workloads }) => members[0]?.load !== undefined || workloads.some((w) => w.load !== undefined);

/** @param {{load?: number}} item */
const loadCell = ({ load }) => (load === undefined ? dim("–") : loadRate(load));

/**
 * @template {{load?: number}} T
 * @param {T[]} items
 */
const heaviestFirst = (items) => [...items].sort((p, q) => (q.load ?? -1) - (p.load ?? -1));

/**
 * A bar that shows each member's share of the load or, if the group has none, of the workloads.
 * @param {API.Group} group
 */
function spread({ members }) {
  const size = (/** @type {API.GroupMember} */ m) => m.load ?? m.workloads, owners = members.filter((m) => size(m) > 0), most = Math.max(...owners.map(size));
  const share = (/** @type {API.GroupMember} */ m) => `${ownerName(m)}: ${m.load === undefined ? number(m.workloads) : loadRate(m.load)}`;
  // Parts whose sizes add up to less than 1 would not fill the bar.
  return h("div", { class: "spread", role: "img", "aria-label": owners.slice(0, 20).map(share).join(", ") || (members[0]?.load === 0 ? "no load" : "no owners") },
    owners.slice(0, 100).map((m) => h("i", { title: share(m), style: { flexGrow: size(m) / most, background: `var(--${ownerColor(m)})` } })));
}

/** @param {API.Workload} w */
const workloadFields = (w) => [w.key, w.display_name, workloadState(w), w.pin && "pinned", w.owner, w.node_id, ...Object.entries(w.labels ?? {}).map((label) => label.join("="))];

export function groupsView() {
  return [heading("Groups", searchBox("Search groups and workloads")), section(null, loaded(query.groups(), ({ items, complete }) => {
    const named = new Set(search(items, (g) => [g.name, g.assigner]));
    return [table(items.filter((g) => !isBuiltIn(g) && (named.has(g) || search(g.workloads, workloadFields).length > 0)), {
      key: (g) => g.name, name: (g) => g.name,
      none: ["There are no groups. Declare one in your program, or with ", h("code", null, "miwnode start --group FILE"), "."],
      columns: {
        Group: (g) => link(href(["groups", g.name], { q: named.has(g) ? "" : searchText() }), g.name),
        Workloads: stateCounts,
        Spread: spread,
        Assigner: (g) => g.assigner,
        "Members#": (g) => number(g.members.length),
      },
    }), !complete && h("p", { class: "hint" }, `The first ${number(items.length)} groups are loaded.`)];
  }))];
}

/** @param {string} name */
export function groupView(name) {
  const result = query.group(name), measured = result.data && hasLoads(result.data), byLoad = Boolean(measured) && route().params.sort === "load";
  const order = measured && h("button", { type: "button", "aria-pressed": String(byLoad), onclick: () => setParams({ sort: byLoad ? "" : "load", page: "", members: "" }) }, "Heaviest first");
  const loadColumn = measured && { "Load#": loadCell };
  return [heading([link(href(["groups"]), "Groups"), dim(" / "), name], order, searchBox("Search workloads")), loaded(result, (group) => [
    h("div", { class: "columns" },
      section("Status", facts({
        Workloads: stateCounts(group), Spread: spread(group), Assigner: group.assigner, Rebalance: group.rebalance,
        Planner: ownerLink(group.planner ? findOwner(group.planner) : undefined),
      })),
      section("Members", table(byLoad ? heaviestFirst(group.members) : group.members, {
        key: (m) => m.instance_id, name: byLoad ? undefined : ownerName, param: "members", size: 5, none: "No instance has joined the group.",
        columns: {
          Instance: (m) => [ownerLink(m), " ", marks(m)],
          Zone: (m) => m.zone || dim("–"),
          "Capacity#": (m) => m.capacity ?? dim("–"),
          "Workloads#": (m) => number(m.workloads),
          ...loadColumn,
        },
      }))),
    section("Workloads", table(search(byLoad ? heaviestFirst(group.workloads) : group.workloads, workloadFields), {
      key: (w) => w.key, name: byLoad ? undefined : (w) => w.key, none: "The group has no workloads.",
      columns: {
        Workload: (w) => [link(keyHref(name + "/" + w.key), w.key), " ", dim(w.display_name)],
        State: (w) => [badge(workloadState(w)), w.pin && badge("pinned")],
        Owner: (w) => ownerLink(ownerOf(w)),
        Since: (w) => ago(w.since),
        Detail: (w) => [labels(w.labels), dim(workloadTrouble(w) || note(w.pause ?? w.pin))],
        "Weight#": (w) => w.weight,
        ...loadColumn,
        Actions: (w) => workloadActions(group, w, name + "/" + w.key),
      },
    })),
  ])];
}
