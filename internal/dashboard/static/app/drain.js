// The preview of what a drain moves.
import { h } from "../lib/dom.js";
import { number, plural, sortedByName } from "../lib/format.js";
import { list, path, post } from "./api.js";
import { isInternal, keyName } from "./keys.js";
import { findOwner, isClient, ownerName } from "./owners.js";
import { grid } from "./table.js";
import { badge, dim, empty } from "./widgets.js";

/**
 * @typedef {object} Outcome
 * @property {string} key
 * @property {string} from an instance ID, or empty
 * @property {string} to an instance ID, or empty if text says what happens
 * @property {string} [text]
 * @property {boolean} [stops] the work may be left without an owner
 */

const maxRows = 100;

/**
 * The outcome for each workload that the instance owns, and for others that the assigner moves too.
 * @param {API.Group} group
 * @param {string} id
 * @returns {Promise<Outcome[]>}
 */
async function groupOutcomes(group, id) {
  const owned = group.workloads.filter((w) => w.owner === id);
  const key = (/** @type {string} */ workload) => group.name + "/" + workload;
  try {
    const { moves } = /** @type {{moves: API.Move[]}} */ (await post(path(["v1", "groups", group.name, "plan"]), { without: [id] }));
    const planned = new Set(moves.map((move) => move.workload));
    const unplanned = owned.filter((w) => !planned.has(w.key)).map((w) => ({ workload: w.key, from: id, to: w.successor ?? "" }));
    return [...moves, ...unplanned].map(({ workload, from, to }) => ({ key: key(workload), from, to, stops: !to, text: "no instance can take it" }));
  } catch (error) {
    return owned.map((w) => ({ key: key(w.key), from: id, to: "", text: "unknown: " + /** @type {Error} */ (error).message }));
  }
}

/**
 * The outcome for a lease that no group places. The API tells how many wait for it, but not who.
 * @param {API.Lease} lease
 * @param {API.Instance} holder
 * @param {number} cordoned how many other instances may wait without being eligible
 * @returns {Outcome}
 */
function leaseOutcome({ key, waiters }, holder, cordoned) {
  const outcome = { key, from: holder.instance_id, to: "" };
  if (isClient(holder)) return { ...outcome, text: "stays until the client releases it" };
  if (waiters > cordoned) return { ...outcome, text: "one of its waiters" };
  return { ...outcome, stops: true, text: waiters ? "its waiters may all be cordoned" : "nobody waits for it" };
}

/** @param {API.Instance} instance */
export async function drainPreview(instance) {
  const id = instance.instance_id;
  const [groups, leases, instances] = await Promise.all([list("groups", 100), list("leases", 5), list("instances", 10)]);
  const cordoned = /** @type {API.Instance[]} */ (instances.items).filter((i) => i.cordoned && !i.draining && i.instance_id !== id).length;
  const joined = /** @type {API.Group[]} */ (groups.items).filter((group) => group.members.some((m) => m.instance_id === id));
  /** @type {Outcome[]} */
  const outcomes = sortedByName([
    .../** @type {API.Lease[]} */ (leases.items).filter((l) => l.holder?.instance_id === id && !l.group && !isInternal(l.key))
      .map((l) => leaseOutcome(l, instance, cordoned)),
    ...(await Promise.all(joined.map((group) => groupOutcomes(group, id)))).flat(),
  ], (o) => keyName(o.key)).sort((p, q) => Number(q.stops ?? false) - Number(p.stops ?? false));
  const stopping = outcomes.filter((o) => o.stops).length;
  const name = (/** @type {string} */ instance) => (instance ? ownerName(findOwner(instance)) : dim("none"));
  return [
    stopping > 0 && h("p", { class: "error" }, `${plural(stopping, "key")} may be left without an owner.`),
    outcomes.length === 0 ? empty("Nothing moves: the instance runs no work.") : grid(outcomes.slice(0, maxRows), (o) => o.key, {
      Key: (o) => h("span", { class: "wrap" }, keyName(o.key)),
      From: (o) => name(o.from),
      To: (o) => (o.to ? name(o.to) : o.stops ? badge("unowned", o.text) : dim(o.text)),
    }),
    h("p", { class: "hint" },
      outcomes.length > maxRows && `${maxRows} of ${number(outcomes.length)} are shown. `,
      !leases.complete && `Only the first ${number(leases.items.length)} leases were checked. `,
      "Clients that connect through a node, such as miwnode exec, keep their leases."),
  ];
}
