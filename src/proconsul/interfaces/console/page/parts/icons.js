/** Icons, and the marks of states. Each state has its own shape and a text, so colour is never the only sign. */

import { html } from "../lib/html.js";

/** @import {View} from "../lib/html.js" */
/** @typedef {"good" | "warn" | "bad" | "unknown" | "offline"} Tone */
/** @typedef {keyof typeof PATHS} IconName */

const CIRCLE = "M8 1.7a6.3 6.3 0 1 0 0 12.6A6.3 6.3 0 0 0 8 1.7";

/** Lines in a square of 16 units. */
export const PATHS = {
  good: `${CIRCLE}M5.3 8.2l1.9 1.9 3.5-4`,
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
  bad: "M2.2 2.2h11.6v11.6H2.2zM5.7 5.7l4.6 4.6M10.3 5.7l-4.6 4.6",
  unknown: "M8 1.3L14.7 8 8 14.7 1.3 8zM6 8h4",
  offline: "M13.5 9.6A5.8 5.8 0 1 1 6.4 2.5a5 5 0 0 0 7.1 7.1",
  federation: "M6 1.5h4v4H6zM1.5 10.5h4v4h-4zM10.5 10.5h4v4h-4zM6.8 5.5l-3 5M9.2 5.5l3 5M5.5 12.5h5",
  peers: "M5.5 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8M10.5 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8",
  path: "M2 13h8.5a2.3 2.3 0 0 0 0-4.6h-5a2.2 2.2 0 0 1 0-4.4H14M12 2l2 2-2 2",
  fork: "M8 14V9L3 3M8 9l5-6M3 6.5V3h3.5M13 6.5V3H9.5",
  service: "M8 1.5l5.7 3.2v6.6L8 14.5l-5.7-3.2V4.7zM2.3 4.7L8 8l5.7-3.3M8 8v6.5",
  folder: "M2 3h4l1.5 2H14v8H2z",
  file: "M3.5 2H9l3.5 3.5V14h-9zM9 2v3.5h3.5",
  lock: "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  clock: `${CIRCLE}M8 4.5V8l2.3 1.5`,
  arrows: "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5",
  pulse: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  token: "M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6M7.2 8.8L13.5 2.5M11.5 4.5l2 2",
  person: "M8 2a2.7 2.7 0 1 0 0 5.4A2.7 2.7 0 0 0 8 2M2.7 14a5.3 4.2 0 0 1 10.6 0",
  shield: "M8 1.5l5.5 2V8c0 3-2.3 5.3-5.5 6.5C4.8 13.3 2.5 11 2.5 8V3.5z",
  server: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.7h.1M4.5 11.2h.1",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.3 10.3L14 14",
  theme: `${CIRCLE}v12.6M8 5h5.5M8 8h6M8 11h5.5`,
};

/** @type {Record<string, Tone>} The states that the API names. */
const TONES = {
  passing: "good",
  works: "good",
  alive: "good",
  allow: "good",
  ok: "good",
  warning: "warn",
  depends: "warn",
  degraded: "warn",
  critical: "bad",
  fails: "bad",
  failed: "bad",
  deny: "bad",
  offline: "offline",
};

/** @param {string | null} state @returns {Tone} */
export function toneOf(state) {
  return state && Object.hasOwn(TONES, state) ? TONES[state] : "unknown";
}

/** @param {IconName} name */
export function icon(name) {
  return html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}

/** @param {Tone} tone @param {View} text */
export function status(tone, text) {
  return html`<span class="status ${tone}">${icon(tone)}<span>${text}</span></span>`;
}

/**
 * Returns a name with the mark of its state, which screen readers speak.
 * @param {string | null} state
 * @param {View} name
 */
export function marked(state, name) {
  return status(toneOf(state), html`${name}<span class="spoken">: ${state}</span>`);
}
