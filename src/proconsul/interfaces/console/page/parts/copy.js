/** A command with a button that copies it. */

import { redraw } from "../lib/draw.js";
import { html } from "../lib/html.js";

const CONFIRMED_MS = 2500;

/** @type {Map<string, string>} The labels of the buttons that were just pressed, by their commands. */
const outcomes = new Map();

/** @param {string} text */
export function copyable(text) {
  /** @param {{currentTarget: HTMLElement}} event */
  async function press({ currentTarget }) {
    const isCopied = await copy(text, /** @type {Element} */ (currentTarget.previousElementSibling));
    outcomes.set(text, isCopied ? "Copied" : "Press Ctrl-C");
    redraw();
    setTimeout(() => {
      outcomes.delete(text);
      redraw();
    }, CONFIRMED_MS);
  }
  // A line must not break after the dash of a flag.
  const words = text.split(/(?<= )(-[\w-]+)/).map((part, at) => (at % 2 ? html`<span>${part}</span>` : part));
  return html`
    <span class="copyable">
      <code>${words}</code>
      <button type="button" aria-live="polite" onclick=${press}>${outcomes.get(text) ?? "Copy"}</button>
    </span>`;
}

/**
 * Copies the text that `shown` displays. If the browser refuses, it returns false and leaves the text selected.
 * @param {string} text
 * @param {Element} shown
 */
async function copy(text, shown) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // Over plain HTTP, only localhost has `navigator.clipboard`.
    getSelection()?.selectAllChildren(shown);
    return document.execCommand("copy");
  }
}
