import { h } from "../lib/dom.js";
import { rollbackAction, workerActions, workloadActions } from "../app/actions.js";
import { workerState, workerTrouble } from "../app/attention.js";
import { codeOf, codeText } from "../app/code.js";
import { sentence } from "../app/connection.js";
import { ownerLink } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { search, searchBox, table } from "../app/table.js";
import { ago, badge, clock, dim, empty, facts, heading, labels, link, loaded, section } from "../app/widgets.js";
import { findWorkload, itemSections } from "./item.js";

export function workersView() {
  return [heading("Workers", searchBox("Search workers")), section(null, loaded(query.workers(), ({ items }) => {
    const found = search(items, (w) => [w.name, w.worker_id, workerState(w), w.runtime, w.node_id, ...Object.entries(w.tags).map((tag) => tag.join("="))]);
    return table(found, {
      key: (w) => w.worker_id, name: (w) => w.name,
      none: ["There are no workers. Create one with ", h("code", null, "miwnode worker create"), "."],
      columns: {
        Worker: (w) => link(href(["workers", w.worker_id]), w.name),
        State: (w) => badge(workerState(w)),
        Owner: (w) => ownerLink(w.instance_id ? w : undefined),
        Runtime: (w) => w.runtime,
        Changed: (w) => ago(w.changed_at),
        Detail: (w) => [labels(w.tags), dim(workerTrouble(w))],
        Actions: workerActions,
      },
    });
  }))];
}

/** @param {string} id */
export function workerView(id) {
  const result = query.workers(), worker = result.data?.items.find((w) => w.worker_id === id);
  const key = "workers/" + id, { group, workload } = findWorkload(key);
  return [
    heading([link(href(["workers"]), "Workers"), dim(" / "), worker?.name ?? id],
      worker && [workerActions(worker), rollbackAction(worker), group && workload && workloadActions(group, workload, worker.name)]),
    loaded(result, () => (worker ? itemSections(key, {
      State: badge(workerState(worker)),
      Problem: workerTrouble(worker),
      ID: id,
      Settings: worker.declared && !worker.overrides?.includes("*") &&
        "A run has those that its replica declares, which may differ from the stored ones below" + (worker.overrides ? `, except for ${worker.overrides.join(", ")}.` : "."),
      Runtime: `${worker.runtime}, restart ${worker.restart}`,
      Arguments: worker.redacted ? dim("hidden from a read-only token") : worker.args?.map((arg) => h("code", { class: "label" }, arg)),
      Tags: labels(worker.tags),
      // The values often hold secrets, and dashboards are often on shared screens.
      Environment: Object.keys(worker.env ?? {}).map((name) => h("code", { class: "label" }, name)),
    }, [section("Code", code(worker)), section("Recent output", output(id))]) : empty("There is no such worker. It may have been deleted."))),
  ];
}

/** @param {API.Worker} worker */
function code(worker) {
  const { current, previous, pending } = codeOf(worker);
  return [
    facts({
      [worker.state === "loading" ? "Loading" : "Not loaded"]: pending && codeText(pending),
      Current: current ? codeText(current) : dim("none: no code has been loaded"),
      Previous: previous ? codeText(previous) : dim(current && pending ? "none" : "none, so there is nothing to roll back to"),
    }),
    worker.redacted && h("p", { class: "hint" }, "A read-only token does not see the credentials or the query of a URL."),
  ];
}

/** @param {string} id */
function output(id) {
  if (query.access().data?.role !== "admin") return empty("Only an admin token can read the output, because it may contain secrets.");
  return loaded(query.workerLogs(id), ({ lines, missing }) => [
    lines.length === 0
      ? empty("There is no recent output. A node keeps it only in memory.")
      : h("div", { class: "output", tabindex: "0", role: "group", "aria-label": "Recent output" }, h("div", null, lines.map((l) =>
        h("div", { key: l.at + l.text }, dim(clock(l.at), ` ${l.node_id} ${l.stream.padEnd(6)} `), h("samp", null, l.text))))),
    missing?.map((text) => h("p", { class: "hint wrap" }, sentence(text))),
  ]);
}
