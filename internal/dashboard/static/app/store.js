// Keeps the data of the current view up to date. A view asks for its queries while it renders.
// Events only mark queries for reloading, so the page accumulates nothing and cannot drift from
// the node's state.

/**
 * @template T
 * @typedef {object} Query
 * @property {string} id
 * @property {() => Promise<T>} load
 * @property {RegExp} [events] the event types after which it is reloaded
 * @property {number} [interval] the time after which it is reloaded anyway, in milliseconds
 */

/**
 * @template T
 * @typedef {object} Result
 * @property {T} [data] from the last load that succeeded
 * @property {number} loadedAt when that load began, by performance.now
 * @property {import("./api.js").APIError} [error] of the last load
 */

/**
 * @typedef {object} Entry
 * @property {Query<any>} query
 * @property {Result<any>} result
 * @property {boolean} loading
 * @property {boolean} outdated
 * @property {boolean} [withheld] the result is left from an earlier view, and is being reloaded
 * @property {number} finishedAt
 * @property {number} pause the least time from finishedAt to the next load
 */

/** The results of earlier views that are kept, so that they can be shown while disconnected. */
const maxUnused = 16;

const defaultInterval = 10e3;

/**
 * Ordered from the least recently used.
 * @type {Map<string, Entry>}
 */
const entries = new Map();

/** @type {Set<Entry>} */
let used = new Set(), usedBefore = used;

let onChange = () => {};

/**
 * Sets the function that schedules a render.
 * @param {() => void} listener
 */
export function subscribe(listener) {
  onChange = listener;
}

/** Schedules a render. */
export const changed = () => onChange();

/**
 * @template T
 * @param {Query<T>} query
 * @returns {Result<T>}
 */
export function use(query) {
  const entry = entries.get(query.id) ?? { query, result: { loadedAt: 0 }, loading: false, outdated: true, finishedAt: 0, pause: 0 };
  entries.delete(query.id);
  entries.set(query.id, entry);
  if (!usedBefore.has(entry) && (entry.outdated || age(entry) > 5000)) Object.assign(entry, { outdated: true, withheld: true, pause: 0 });
  used.add(entry);
  return entry.withheld ? { loadedAt: 0 } : entry.result;
}

/**
 * Runs a render, and starts loading the queries that it uses.
 * @param {() => void} render
 */
export function track(render) {
  [usedBefore, used] = [used, new Set()];
  render();
  for (const id of [...entries.keys()].slice(0, -(used.size + maxUnused))) entries.delete(id);
  poll();
}

/** @param {Entry} entry */
const age = (entry) => performance.now() - entry.result.loadedAt;

/** Returns why data that the current render has shown is not current, if any is not. */
export function refreshFailure() {
  const shown = [...used].filter((entry) => entry.result.data && !entry.withheld && entry.result.error?.code !== "not_found");
  const overdue = shown.some((entry) => age(entry) > 2 * defaultInterval);
  return shown.find((entry) => entry.result.error)?.result.error?.message ?? (overdue ? "the node has not responded yet" : undefined);
}

/**
 * Marks the queries that an event affects, or all for "resync".
 * @param {string} type
 */
export function invalidate(type) {
  for (const entry of entries.values()) entry.outdated ||= type === "resync" || Boolean(entry.query.events?.test(type));
  poll();
}

/** Forgets all results. Loads in flight are ignored. */
export function clear() {
  entries.clear();
  used = new Set();
  changed();
}

/** Starts the loads that are due. */
export function poll() {
  for (const entry of used) {
    const idle = performance.now() - entry.finishedAt;
    if (!entry.loading && idle >= entry.pause && (entry.outdated || idle >= (entry.query.interval ?? defaultInterval))) load(entry);
  }
}

/** @param {Entry} entry */
async function load(entry) {
  const began = performance.now();
  Object.assign(entry, { loading: true, outdated: false });
  const outcome = await entry.query.load().then((data) => ({ data, loadedAt: began, error: undefined }), (error) => ({ error }));
  const finishedAt = performance.now();
  // A query that is slow to load is reloaded less often, which bounds the load on the node.
  const pause = outcome.error ? 1000 : Math.min(Math.max(250, 8 * (finishedAt - began)), entry.query.interval ?? defaultInterval);
  Object.assign(entry, { result: { ...entry.result, ...outcome }, loading: false, withheld: false, outdated: entry.outdated || Boolean(outcome.error), finishedAt, pause });
  changed();
}

/**
 * Returns a function that repeats its last result while its arguments are the same objects.
 * @template {unknown[]} A, R
 * @param {(...args: A) => R} compute
 * @returns {(...args: A) => R}
 */
export function memoize(compute) {
  /** @type {{args: A, result: R} | undefined} */
  let last;
  return (...args) => {
    if (!last?.args.every((arg, i) => arg === args[i])) last = { args, result: compute(...args) };
    return /** @type {{result: R}} */ (last).result;
  };
}
