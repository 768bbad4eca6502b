/**
 * Knows which text has been typed but not saved, and asks before the page is left with any.
 * The text stays in memory and is never stored, since it may be a secret.
 */

import { html } from "../lib/html.js";
import { notice } from "./layout.js";

/** @type {Map<string, string>} The texts, by the names under which the user knows them. */
const unsaved = new Map();

/** @param {string} name @param {string} text */
export function markUnsaved(name, text = "") {
  unsaved.set(name, text);
}

/** Forgets a text that was saved or discarded. @param {string} name */
export function forgetUnsaved(name) {
  unsaved.delete(name);
}

export function hasUnsaved() {
  return unsaved.size > 0;
}

/** Shows the texts that a change of the token would discard, so that they can be copied. */
export function unsavedNotice() {
  const texts = [...unsaved].map(
    ([name, text]) => html`
    <label key=${name} class="field">${name}<textarea readonly rows="4" value=${text} /></label>`,
  );
  return hasUnsaved() && notice("warn", "This discards your unsaved changes. Copy them first.", texts);
}

/** Loads the page anew without asking. The user has seen `unsavedNotice`. */
export function reloadAndDiscard() {
  unsaved.clear();
  location.reload();
}

/** Makes the browser ask before it reloads or closes the tab. @param {BeforeUnloadEvent} event */
export function guardUnsaved(event) {
  if (hasUnsaved()) event.preventDefault();
}
