import { h } from "../lib/dom.js";
import { dateTime, number, sortedByName } from "../lib/format.js";
import { Timeline } from "../timeline/timeline.js";
import { attentionFor } from "../app/attention.js";
import { grantsByKey, ownershipChart } from "../app/chart.js";
import { connection } from "../app/connection.js";
import { isInternal, keyName } from "../app/keys.js";
import * as query from "../app/queries.js";
import { route, setParams } from "../app/route.js";
import { memoize } from "../app/store.js";
import { paginate, search, searchBox, searchText } from "../app/table.js";
import { empty, heading, loaded, section } from "../app/widgets.js";

/** @type {[value: string, text: string, length: number][]} */
const ranges = [["5m", "Last 5 minutes", 300e3], ["", "Last hour", 3600e3], ["24h", "Last 24 hours", 86400e3], ["all", "All history", Infinity]];

const widget = new Timeline("Timeline of owners");

/** The route that the widget's selection belongs to. */
let drawnRoute = "";

export const cachedGrantsByKey = memoize(grantsByKey);

/**
 * Draws keys over at most the given time. A history that has further pages is drawn only from its
 * oldest grant, because earlier times are incomplete.
 * @param {[string, API.Grant[]][]} keys
 * @param {API.History} history
 * @param {number} length
 */
export function timeline(keys, history, length) {
  const { segments, params } = route(), current = JSON.stringify([segments, params.range]);
  if (current !== drawnRoute) widget.reset();
  drawnRoute = current;
  const b = connection().asOf, oldest = Date.parse(history.entries[0]?.granted_at);
  const a = Math.min(Math.max(b - length, oldest || 0), b - 10e3);
  const milestones = query.milestones().data, events = milestones?.events ?? [], oldestEvent = Date.parse(events[0]?.at);
  widget.update(ownershipChart(keys, events, query.instances().data?.items ?? [], { a, b }, keyState));
  return [
    widget.element,
    history.next && oldest > b - length && h("p", { class: "hint" }, `The newest ${number(history.entries.length)} grants are loaded. They go back to ${dateTime(oldest)}.`),
    milestones?.next && oldestEvent > a && h("p", { class: "hint" }, `Versions, drains and leader changes before ${dateTime(oldestEvent)} are not loaded.`),
  ];
}

const unownedKeys = memoize((/** @type {API.Group[] | undefined} */ groups) =>
  new Set(groups?.flatMap((g) => g.workloads.filter((w) => w.status === "inactive" || w.status === "failed").map((w) => g.name + "/" + w.key))));

/**
 * @param {string} key
 * @returns {import("../app/chart.js").KeyState}
 */
function keyState(key) {
  const problem = attentionFor(key), isDown = problem !== undefined || (key.includes("/") && unownedKeys(query.groups().data?.items).has(key));
  if (key.startsWith("workers/")) {
    query.workerEndings(); // keeps them loaded for the tooltips
    return { isDown, problem, restarts: query.recentRuns("miw/worker/", `miw/worker/${key.slice("workers/".length)}/runs`) };
  }
  if (!key.startsWith("schedules/")) return { isDown, problem };
  return { isDown, problem, runs: query.recentRuns("schedules/", key), schedule: query.schedules().data?.items.find((s) => "schedules/" + s.name === key) };
}

export function timelineView() {
  const [range, , length] = ranges.find(([value]) => value === route().params.range) ?? ranges[1];
  const locks = route().params.locks ? "show" : "";
  return [
    heading("Timeline", searchBox("Search keys and owners"), h("select", {
      "aria-label": "Period", value: range, onchange: (/** @type {{target: HTMLSelectElement}} */ e) => setParams({ range: e.target.value }),
    }, ranges.map(([value, text]) => h("option", { value }, text))), h("select", {
      "aria-label": "Locks", value: locks, onchange: (/** @type {{target: HTMLSelectElement}} */ e) => setParams({ locks: e.target.value }),
    }, h("option", { value: "" }, "Without short locks"), h("option", { value: "show" }, "With short locks"))),
    section(null, loaded(query.history(10000, "", locks !== ""), (history) => {
      const since = connection().asOf - length;
      const all = cachedGrantsByKey(history.entries, history.next ? query.leases().data?.items : undefined)
        .filter(([key, grants]) => (!isInternal(key) || isInternal(searchText())) && grants.some((g) => !g.ended_at || Date.parse(g.ended_at) > since));
      const keys = search(all, ([key, grants]) => [key, keyName(key), ...grants.flatMap((g) => [g.node_id, g.name, g.instance_id, g.end_reason])]);
      if (keys.length === 0) return empty(all.length ? `Nothing matches “${searchText()}”.` : `No key had an owner in this period${locks ? "" : ", not counting short locks"}.`);
      const { shown, pager } = paginate(sortedByName(keys, ([key]) => keyName(key)), "page", 50);
      return [timeline(shown, history, length), pager, h("p", { class: "hint" },
        "Hatching marks work that is down or failing, shading a drain, and a vertical line a new leader. Below a schedule are its runs: green succeeded, red failed or lost, amber skipped, gray running. Drag the strip at the bottom to select a period, or the rows to pan. Zoom with Ctrl and the mouse wheel, + and −, or a double click.")];
    })),
  ];
}
