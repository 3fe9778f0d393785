// How the keys of leases are named and linked.
import * as query from "./queries.js";
import { href } from "./route.js";
import { memoize } from "./store.js";

/**
 * Planners hold leases under this prefix.
 * @param {string} key
 */
export const isInternal = (key) => key.startsWith("miw/");

/** @param {string} key */
export function keyHref(key) {
  const [, view, item] = key.match(/^(workers|schedules)\/(.+)$/s) ?? [];
  return href(view ? [view, item] : ["leases", key]);
}

const workerNames = memoize((/** @type {API.Worker[] | undefined} */ all) => new Map(all?.map((w) => ["workers/" + w.worker_id, "workers/" + w.name])));

/**
 * The key of a worker has its random ID. This shows its name instead.
 * @param {string} key
 */
export const keyName = (key) => (key.startsWith("workers/") && workerNames(query.workers().data?.items).get(key)) || key;
