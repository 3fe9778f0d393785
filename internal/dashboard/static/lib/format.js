// Formatting of text, numbers and times.

// eslint-disable-next-line no-control-regex
const invisible = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060\u2066-\u2069\ufeff]/g;

/**
 * Shows control characters, bidirectional controls and zero-width spaces as escapes, so that one
 * name cannot pass for another.
 * @param {string} text
 */
export function printable(text) {
  return text.replace(invisible, (c) => "\\u" + c.charCodeAt(0).toString(16).padStart(4, "0"));
}

/** @param {number} n */
export const number = (n) => n.toLocaleString("en-US");

/**
 * Formats a load with three significant digits, but without rounding an integer part.
 * @param {number} n
 */
export const loadRate = (n) => `${n >= 1e12 ? n.toExponential(2) : n >= 100 ? number(Math.round(n)) : Number(n.toPrecision(3))}/s`;

/**
 * @param {number} n
 * @param {string} one
 * @param {string} [many]
 */
export const plural = (n, one, many = one + "s") => `${number(n)} ${n === 1 ? one : many}`;

/** @param {number} ms */
export function duration(ms) {
  const digits = (/** @type {number} */ n) => Number(n.toPrecision(3));
  if (ms === 0) return "0 s";
  if (ms < 1) return Math.round(ms * 1000) + " µs";
  if (ms < 1000) return digits(ms) + " ms";
  if (ms < 100e3) return digits(ms / 1000) + " s";
  return roughDuration(ms);
}

/**
 * Formats a duration in whole seconds, minutes, hours or days.
 * @param {number} ms
 */
export function roughDuration(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 100) return s + " s";
  if (s < 100 * 60) return Math.round(s / 60) + " min";
  return s < 48 * 3600 ? Math.round(s / 3600) + " h" : Math.round(s / 86400) + " days";
}

/** @type {Record<string, number>} */
const units = { h: 3600e3, m: 60e3, s: 1e3, ms: 1, "µs": 1e-3, us: 1e-3, ns: 1e-6 };

/**
 * Converts a duration of the API, such as 1m2.5s, to milliseconds.
 * @param {string} text
 */
export function parseDuration(text) {
  return [...text.matchAll(/([\d.]+)(h|ms|m|s|µs|us|ns)/g)].reduce((sum, m) => sum + Number(m[1]) * units[m[2]], 0);
}

/** @param {number} n */
const twoDigits = (n) => String(n).padStart(2, "0");

/**
 * Formats a local time of day with the given number of decimals.
 * @param {number} ms
 */
export function timeOfDay(ms, decimals = 0) {
  const d = new Date(ms);
  const fraction = decimals ? "." + String(d.getMilliseconds()).padStart(3, "0").slice(0, decimals) : "";
  return [d.getHours(), d.getMinutes(), d.getSeconds()].map(twoDigits).join(":") + fraction;
}

/**
 * Formats a local date as YYYY-MM-DD.
 * @param {number} ms
 */
export function date(ms) {
  const d = new Date(ms);
  return [d.getFullYear(), d.getMonth() + 1, d.getDate()].map(twoDigits).join("-");
}

/**
 * Formats a local time, with its date unless that is today.
 * @param {number} ms
 */
export function dateTime(ms, decimals = 0) {
  return (date(ms) === date(Date.now()) ? "" : date(ms) + " ") + timeOfDay(ms, decimals);
}

/**
 * Formats the start, end and length of an interval.
 * @param {number} a
 * @param {number} b
 */
export const period = (a, b) => `${dateTime(a, 3)} to ${dateTime(b, 3)}, ${duration(b - a)}`;

/**
 * Puts its length before each number, so that comparing text compares numbers by value.
 * @param {string} name
 */
const sortKey = (name) => name.replace(/0*(\d+)/g, (_, digits) => String(digits.length).padStart(4, "0") + digits);

/**
 * Returns the items in the order of their names, with s2 before s10.
 * @template T
 * @param {Iterable<T>} items
 * @param {(item: T) => string} name
 */
export const sortedByName = (items, name) =>
  Array.from(items, (item) => ({ item, key: sortKey(name(item)) })).sort((p, q) => (p.key < q.key ? -1 : Number(p.key > q.key))).map(({ item }) => item);
