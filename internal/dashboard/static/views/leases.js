import { h } from "../lib/dom.js";
import { loadRate, number, sortedByName } from "../lib/format.js";
import { leaseActions, singletonActions, workloadActions } from "../app/actions.js";
import { attentionFor, attentionState, pausedSingletons, workloadState, workloadTrouble } from "../app/attention.js";
import { isInternal, keyHref, keyName } from "../app/keys.js";
import { ownerLink } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { search, searchBox, searchText, table } from "../app/table.js";
import { ago, badge, dim, heading, labels, link, loaded, markText, section } from "../app/widgets.js";
import { findSingleton, findWorkload, itemSections } from "./item.js";

/** @param {API.Lease} lease */
const leaseState = (lease) => (lease.stuck ? "stuck" : lease.state);

export function leasesView() {
  return [heading("Leases", searchBox("Search keys and holders")), pausedSection(), section(null, loaded(query.leases(), ({ items, complete }) => {
    // The node can search only by prefix. It is asked for the keys that the first page lacks.
    const last = items[items.length - 1]?.key;
    const further = !complete && searchText() ? query.leases(searchText()).data?.items.filter((l) => l.key > last) ?? [] : [];
    const found = search(sortedByName([...items, ...further], (l) => keyName(l.key)), (l) => [l.key, keyName(l.key), leaseState(l), l.token, l.holder?.node_id, l.holder?.name, l.holder?.instance_id]);
    return [
      table([...found.filter((l) => !isInternal(l.key)), ...found.filter((l) => isInternal(l.key))], {
        key: (l) => l.key,
        none: ["No lease is held. Try ", h("code", null, "miwnode exec --key demo -- sleep 60"), "."],
        columns: {
          Key: (l) => link(keyHref(l.key), keyName(l.key)),
          State: (l) => badge(leaseState(l)),
          Holder: (l) => ownerLink(l.holder),
          Granted: (l) => ago(l.acquired_at),
          "Token#": (l) => dim(l.token),
          "Waiters#": (l) => number(l.waiters),
        },
      }),
      !complete && h("p", { class: "hint" }, `The first ${number(items.length)} leases are loaded. To find others, search for the beginning of their key.`),
    ];
  }))];
}

/** A paused singleton has no lease, so the list of leases lacks it. */
function pausedSection() {
  const found = search(pausedSingletons(), (p) => [p.key, "paused", p.by, p.reason]);
  return found.length > 0 && section("Paused singletons", table(found, {
    key: (p) => p.key, name: (p) => p.key, param: "paused", size: 10, none: "",
    columns: { Key: (p) => link(keyHref(p.key), p.key), Paused: markText, Actions: (p) => singletonActions({ key: p.key, pause: p }) },
  }));
}

/**
 * The page of a key, which may be a workload of a group.
 * @param {string} key
 */
export function leaseView(key) {
  const lease = query.lease(key).data?.leases[0], { group, workload } = findWorkload(key), problem = attentionFor(key);
  const singleton = findSingleton(key), isPaused = singleton?.pause && !lease?.holder;
  const state = workload ? workloadState(workload) : isPaused ? "paused" : problem ? attentionState(problem) : lease ? leaseState(lease) : query.lease(key).data && "free";
  const title = [group ? link(href(["groups", group.name]), group.name) : link(href(["leases"]), "Leases"), dim(" / "), workload?.key ?? key];
  return [
    heading(title, group && workload ? workloadActions(group, workload, key) : [lease && !lease.group && !singleton?.pause && leaseActions(lease), singleton && singletonActions(singleton)]),
    itemSections(key, {
      State: state && badge(state),
      Problem: workload ? workloadTrouble(workload) : problem?.detail,
      Name: workload?.display_name,
      Weight: workload?.weight,
      Load: workload?.load !== undefined && loadRate(workload.load),
      Labels: labels(workload?.labels),
    }),
  ];
}
