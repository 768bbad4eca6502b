/**
 * Keeps the document equal to its description.
 *
 * The whole page is described anew after every event and every answer. Only the differences reach the
 * document, so focus, selections and half-typed text survive.
 */

import { Description } from "./html.js";

/** @import {View} from "./html.js" */
/** @typedef {{node: ChildNode, view: Description | string}} Drawn */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Element, Map<string, Drawn>>} The children of each element, by their keys. */
const drawn = new WeakMap();
let drawPage = () => {};
let isScheduled = false;

/**
 * Calls `draw` now and after every change.
 * @param {() => void} draw
 */
export function keepDrawing(draw) {
  drawPage = draw;
  draw();
}

/** Draws the page before the next frame. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    drawPage();
  });
}

/**
 * Makes `content` the children of `parent`.
 * @param {Element} parent
 * @param {View} content
 */
export function patch(parent, content) {
  const wanted = flattened(content, "", new Map());
  const children = drawn.get(parent) ?? new Map();
  drawn.set(parent, children);
  for (const [key, child] of children) {
    if (canBecome(child.view, wanted.get(key))) continue;
    child.node.remove();
    children.delete(key);
  }
  let next = parent.firstChild;
  for (const [key, view] of wanted) {
    const before = children.get(key);
    const node = before?.node ?? create(parent, view);
    if (view !== before?.view) {
      if (view instanceof Description) update(node, view, before?.view.attributes ?? {});
      else node.nodeValue = view;
    }
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    children.set(key, { node, view });
  }
}

/**
 * Adds all elements and texts to `found`. The key of each is its position in the nested lists, in which an
 * attribute `key` replaces the last number.
 * @param {View} view
 * @param {string} key
 * @param {Map<string, Description | string>} found
 */
function flattened(view, key, found) {
  if (Array.isArray(view)) {
    for (const [at, child] of view.entries()) {
      const name = child instanceof Description ? child.attributes.key : undefined;
      flattened(child, name === undefined ? `${key}.${at}` : `${key}:${name}`, found);
    }
  } else if (view instanceof Description) {
    found.set(key, view);
  } else if (view || view === 0) {
    found.set(key, String(view));
  }
  return found;
}

/** @param {Description | string} before @param {Description | string | undefined} after */
function canBecome(before, after) {
  if (typeof before === "string") return typeof after === "string";
  return after instanceof Description && after.shape === before.shape;
}

/** @param {Element} parent @param {Description | string} view */
function create(parent, view) {
  if (typeof view === "string") return document.createTextNode("");
  const { tag } = view.shape;
  return document.createElementNS(tag === "svg" ? SVG : parent.namespaceURI, tag);
}

/** @param {HTMLElement} element @param {Description} view @param {Record<string, unknown>} before */
function update(element, view, before) {
  patch(element, view.children);
  for (const [name, value] of Object.entries(view.attributes)) {
    if (name !== "key" && value !== before[name]) setAttribute(element, name, value);
  }
}

/** @param {HTMLElement} element @param {string} name @param {unknown} value */
function setAttribute(element, name, value) {
  if (typeof value === "function") {
    Reflect.set(element, name, (/** @type {Event} */ event) => {
      value(event);
      redraw();
    });
  } else if (name === "value" || name === "style") {
    // The attribute `value` is only a default, and the security policy forbids the attribute `style`.
    Reflect.set(element, name, value ?? "");
  } else if (value === undefined || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, String(value));
  }
}
