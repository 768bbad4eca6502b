/** The address after the `#`, such as `#/keys?dc=dc2&key=a`. It holds all choices, so every view has a link. */

import { queryText } from "./api.js";
import { redraw } from "./draw.js";

/** @import {Query} from "./api.js" */

/** Returns the screen of an address, or "" for the start page. */
export function screenName(address = location.hash) {
  return address.slice(2).split("?")[0];
}

function parameters() {
  return new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
}

/**
 * Returns the first value of a parameter, or "".
 * @param {string} name
 */
export function parameter(name) {
  return parameters().get(name) ?? "";
}

/**
 * Returns all values of a parameter.
 * @param {string} name
 */
export function parameterList(name) {
  return parameters().getAll(name);
}

/**
 * Returns the address of a screen.
 * @param {string} screen
 * @param {Query} query
 */
export function link(screen, query = {}) {
  return `#/${screen}${queryText(query)}`;
}

/**
 * Returns the present address with some parameters changed.
 * @param {Query} changes
 */
export function linkWith(changes) {
  const present = Object.fromEntries([...parameters().keys()].map((name) => [name, parameterList(name)]));
  return link(screenName(), { ...present, ...changes });
}

/**
 * Changes parameters without a new entry in the browser's history.
 * @param {Query} changes
 */
export function choose(changes) {
  history.replaceState(null, "", linkWith(changes));
  redraw();
}
