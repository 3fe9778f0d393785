// Views describe their elements with h, and render applies the description to the document. It
// changes only what differs, which preserves focus, selection and scrolling across live updates.
// Strings always become text nodes.
import { printable } from "./format.js";

/**
 * Props are attributes, except for event handlers (on...), value, style (an object) and key. An
 * element with a key stays with its item when siblings come and go, and so does the focus.
 * @typedef {Record<string, any>} Props
 * @typedef {{tag: string, props: Props, children: Child[]}} Description
 * @typedef {Description | Element | string | number | false | null | undefined | Children} Child
 * @typedef {Child[]} Children
 */

/**
 * The description that each element was last rendered from.
 * @type {WeakMap<Node, Description>}
 */
const rendered = new WeakMap();

/**
 * @param {string} tag
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {Description}
 */
export const h = (tag, props, ...children) => ({ tag, props: props ?? {}, children });

/**
 * Makes the children of parent match. An Element among them is inserted as it is. An absent child
 * keeps its place as an empty text node, so that its siblings are not replaced when it appears.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  const wanted = /** @type {Exclude<Child, Children>[]} */ (/** @type {unknown[]} */ (children).flat(Infinity));
  const keys = new Set(wanted.map(keyOf));
  /** @type {Map<unknown, ChildNode>} */
  const keyed = new Map();
  for (const node of [...parent.childNodes]) {
    const key = keyOf(rendered.get(node));
    if (key !== undefined && keys.has(key)) keyed.set(key, node);
    else if (key !== undefined) node.remove();
  }
  let next = parent.firstChild;
  for (const child of wanted) {
    const key = keyOf(child);
    const old = key !== undefined ? keyed.get(key) : next && keyOf(rendered.get(next)) === undefined ? next : null;
    keyed.delete(key);
    const node = nodeFor(child, old ?? null);
    if (node !== next) parent.insertBefore(node, next);
    if (old && old !== node) old.remove();
    next = node.nextSibling;
  }
  while (next) {
    const extra = next;
    next = extra.nextSibling;
    extra.remove();
  }
}

/** @param {Child} child */
const keyOf = (child) => (child && typeof child === "object" && "props" in child ? child.props.key : undefined);

/**
 * @param {Exclude<Child, Children>} child
 * @param {ChildNode | null} old
 * @returns {ChildNode}
 */
function nodeFor(child, old) {
  if (child instanceof Element) return child;
  if (!child || typeof child !== "object") {
    const text = child || child === 0 ? printable(String(child)) : "";
    if (!(old instanceof Text)) return new Text(text);
    if (old.data !== text) old.data = text;
    return old;
  }
  const before = old && rendered.get(old);
  const reuse = before && before.tag === child.tag;
  const element = reuse ? /** @type {HTMLElement} */ (old) : document.createElement(child.tag);
  render(element, child.children);
  const oldProps = reuse ? before.props : {};
  for (const name of Object.keys({ ...oldProps, ...child.props })) {
    if (name !== "key" && oldProps[name] !== child.props[name]) setProp(element, name, child.props[name]);
  }
  rendered.set(element, child);
  return element;
}

/**
 * @param {HTMLElement} element
 * @param {string} name
 * @param {any} value
 */
function setProp(element, name, value) {
  if (name.startsWith("on") || name === "value") {
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? null);
  } else if (name === "style") {
    element.style.cssText = "";
    Object.assign(element.style, value);
  } else if (value === undefined || value === false) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true ? "" : value);
  }
}
