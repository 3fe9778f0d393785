// Routes have the form #/VIEW/ITEM?PARAMETER=VALUE.
import { path } from "./api.js";
import { changed } from "./store.js";

export function route() {
  const [target, query] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  return { segments: target.split("/").filter(Boolean).map(decode), params: Object.fromEntries(new URLSearchParams(query)) };
}

/**
 * A stray percent sign in a typed address stands for itself.
 * @param {string} segment
 */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * @param {string[]} segments
 * @param {Record<string, string>} [params]
 */
export const href = (segments, params) => "#/" + path(segments, params);

/**
 * Changes parameters of the route, without an entry in the browser's history.
 * @param {Record<string, string>} changes
 */
export function setParams(changes) {
  const { segments, params } = route();
  history.replaceState(null, "", href(segments, { ...params, ...changes }));
  changed();
}
