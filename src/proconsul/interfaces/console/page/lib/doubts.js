/**
 * Questions that interrupt a change: the API would accept it, but the user probably does not mean it.
 * The dialog shows the question. If the user insists, it submits again, and the same question passes.
 */

import { shownJson } from "./input.js";

/** @type {Set<string>} */
const accepted = new Set();

export class Doubt extends Error {
  /**
   * @param {string} message
   * @param {[seen: string, stored: string]} [versions] The texts to compare.
   */
  constructor(message, versions) {
    super(message);
    this.versions = versions;
    this.key = JSON.stringify([message, versions]);
  }

  accept() {
    accepted.add(this.key);
  }
}

export function forgetAcceptedDoubts() {
  accepted.clear();
}

/**
 * Throws `Doubt`, unless the user has accepted exactly this one in the open dialog.
 * @param {ConstructorParameters<typeof Doubt>} question
 */
export function askFirst(...question) {
  const doubt = new Doubt(...question);
  if (!accepted.has(doubt.key)) throw doubt;
}

/**
 * Returns an object without the fields that servers set. They differ between datacenters, or change by themselves.
 * @param {object} row
 */
export function contentOf(row) {
  const none = undefined;
  return { ...row, CreateIndex: none, ModifyIndex: none, Hash: none, Status: none, Issuance: none };
}

/**
 * Returns the index for a check-and-set. Asks first if the object has changed since the user saw it, and throws if
 * it is gone. The user may have seen a secondary's copy, which has other indexes, so this compares the contents.
 * @param {object} seen
 * @param {{ModifyIndex?: number} | null | undefined} stored
 */
export function indexIfUnchanged(seen, stored) {
  if (!stored) throw new Error("Somebody else has deleted this, so nothing was written.");
  const [before, after] = [contentOf(seen), contentOf(stored)];
  if (JSON.stringify(before) !== JSON.stringify(after)) {
    const lines = (/** @type {object} */ row) => shownJson(row).replaceAll("\\n", "\n");
    askFirst("Somebody else has changed this, so nothing was written.", [lines(before), lines(after)]);
  }
  return stored.ModifyIndex;
}
