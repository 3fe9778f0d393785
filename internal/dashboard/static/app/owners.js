// The names and colors of the instances and client sessions that own leases.
import { h } from "../lib/dom.js";
import * as query from "./queries.js";
import { href } from "./route.js";
import { memoize } from "./store.js";

const paletteSize = 10, maxSeen = 2000;

/**
 * The instances that the page has shown, by ID.
 * @type {Map<string, API.Owner>}
 */
const seen = new Map();

/**
 * The colors of the owners, by ownerID.
 * @type {Map<string, string>}
 */
const colors = new Map();

/** @param {API.Owner} owner */
export const isClient = (owner) => !owner.instance_id || owner.instance_id.startsWith("http:");

/**
 * Identifies a node or a named client across its restarts.
 * @param {API.Owner} owner
 */
export const ownerID = (owner) => (isClient(owner) ? "client:" : "node:") + ownerName(owner);

/** @param {API.Owner} owner */
export function ownerName(owner) {
  if (!isClient(owner)) return owner.node_id || (owner.instance_id ?? "");
  return owner.name || owner.instance_id?.split(":")[1] || "client";
}

/**
 * Tells apart the instances of one name, such as a node before and after a restart.
 * @param {API.Owner} owner
 */
export const longOwnerName = (owner) => ownerName(owner) + (owner.instance_id ? " · " + owner.instance_id.slice(-4) : "");

/**
 * Owners get the colors in the order in which they appear, and keep them when they restart.
 * @param {API.Owner} owner
 */
export function ownerColor({ instance_id, node_id, name }) {
  if (!instance_id) return "own";
  if (seen.size === maxSeen && !seen.has(instance_id)) seen.clear();
  const known = Object.assign(seen.get(instance_id) ?? { instance_id }, node_id && { node_id }, name && { name }), id = ownerID(known);
  seen.set(instance_id, known);
  if (!isClient(known) && !known.node_id) return "own"; // its node is not known yet
  if (colors.size === maxSeen && !colors.has(id)) colors.clear();
  const color = colors.get(id) ?? "n" + (colors.size % paletteSize);
  colors.set(id, color);
  return color;
}

const index = memoize((/** @type {API.Instance[] | undefined} */ all) => new Map(all?.map((instance) => [instance.instance_id, instance])));

const indexByNode = memoize((/** @type {API.Instance[] | undefined} */ all) => new Map(all?.filter((i) => !isClient(i)).map((i) => [i.node_id, i])));

/** The live instances of the nodes, by node ID. */
export const nodeInstances = () => indexByNode(query.instances().data?.items);

/**
 * Completes an instance ID with the names of the instance, if it is live or was shown before.
 * @param {string} id
 * @returns {API.Owner}
 */
export const findOwner = (id) => index(query.instances().data?.items).get(id) ?? seen.get(id) ?? { instance_id: id };

/**
 * Replaces the IDs of known instances in a message with their names.
 * @param {string} text
 */
export const withNames = (text) => text.replace(/[^\s(]+:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g, (id) => ownerName(findOwner(id)));

/**
 * The owner of a workload, or undefined.
 * @param {{owner?: string, node_id?: string}} item
 * @returns {API.Owner | undefined}
 */
export const ownerOf = ({ owner, node_id }) => (owner ? { instance_id: owner, node_id } : undefined);

/**
 * Shows an owner with its color, as a link to its leases.
 * @param {API.Owner | undefined} owner
 */
export function ownerLink(owner) {
  if (!owner) return h("span", { class: "dim" }, "none");
  return h("a", { class: "owner", href: href(["leases"], { q: owner.instance_id || owner.name || "" }), title: owner.instance_id },
    h("i", { class: "swatch", style: { background: `var(--${ownerColor(owner)})` } }), ownerName(owner));
}
