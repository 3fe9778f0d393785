// The members and instances on the overview.
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { instanceActions } from "../app/actions.js";
import { isClient, nodeInstances, ownerLink, ownerName } from "../app/owners.js";
import * as query from "../app/queries.js";
import { table } from "../app/table.js";
import { ago, badge, dim, labels, loaded, section } from "../app/widgets.js";

/** @param {{draining: boolean, cordoned: boolean} | undefined} instance */
export const marks = (instance) => [instance?.draining && badge("draining"), instance?.cordoned && badge("cordoned")];

/** @param {API.Instance | undefined} instance */
const work = (instance) => (instance ? number(instance.work) : dim("–"));

export function memberSections() {
  const clients = query.instances().data?.items.filter(isClient) ?? [], byNode = nodeInstances();
  return [
    section("Members", loaded(query.members(), ({ items }) => table(items.map((member) => ({ ...member, instance: byNode.get(member.node_id) })), {
      key: (m) => m.node_id, name: (m) => m.node_id, param: "members", size: 15, none: "The node has not joined a cluster.",
      columns: {
        Node: (m) => (m.instance ? ownerLink(m.instance) : h("span", { class: "owner" }, h("i", { class: "swatch" }), m.node_id)),
        State: (m) => [badge(m.gossip), marks(m.instance)],
        Role: (m) => (m.leader ? h("b", null, "leader") : m.voter ? "voter" : "non-voter"),
        Zone: (m) => h("span", { class: "nowrap" }, m.zone || dim("–")),
        Address: (m) => dim(m.addr),
        ...(items.some((m) => m.labels.version) && { Application: (m) => m.labels.version || dim("–") }),
        Release: (m) => h("span", { class: "nowrap" }, m.release && m.release + " ", dim(m.version ? `state ${m.version}` : "–")),
        "Lag#": (m) => (m.lag === undefined ? dim("–") : number(m.lag)),
        "Work#": (m) => work(m.instance),
        "Leases#": (m) => (m.instance ? number(m.instance.leases) : dim("–")),
        Actions: (m) => m.instance && instanceActions(m.instance),
      },
    }))),
    clients.length > 0 && section("Client instances", table(clients, {
      key: (i) => i.instance_id, name: ownerName, param: "clients", size: 15, none: "",
      columns: {
        Name: (i) => ownerLink(i),
        State: (i) => [badge("alive"), marks(i)],
        Joined: (i) => ago(i.joined_at),
        Labels: (i) => labels(i.labels),
        "Work#": work,
        "Leases#": (i) => number(i.leases),
        Actions: instanceActions,
      },
    })),
  ];
}
