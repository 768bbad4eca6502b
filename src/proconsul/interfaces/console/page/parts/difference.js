/** Compares two texts line by line. */

import { html } from "../lib/html.js";

/** How far ahead a common line is looked for. Beyond it, lines count as replaced. */
const LOOKAHEAD_LINES = 40;
const CONTEXT_LINES = 4;
const SHOWN_LINES_MAX = 500;

/**
 * @param {string} beforeLabel
 * @param {string} before
 * @param {string} afterLabel
 * @param {string} after
 */
export function difference(beforeLabel, before, afterLabel, after) {
  if (before === after) return html`<p class="muted">Both values are equal.</p>`;
  return html`
    <div class="difference mono">
      <header><del>− ${beforeLabel}</del><ins>+ ${afterLabel}</ins></header>
      ${comparedLines(before.split("\n"), after.split("\n"))}
    </div>`;
}

/** @param {string[]} before @param {string[]} after */
function comparedLines(before, after) {
  const shown = [];
  let [left, right] = [0, 0];
  while (left < before.length || right < after.length) {
    if (shown.length > SHOWN_LINES_MAX) return [...shown, html`<div>… Further differences are not shown.</div>`];
    const common = [];
    for (; left < before.length && before[left] === after[right]; left += 1, right += 1) common.push(before[left]);
    if (common.length > 2 * CONTEXT_LINES) common.splice(CONTEXT_LINES, common.length - 2 * CONTEXT_LINES, "…");
    const removed = before.slice(left, left + LOOKAHEAD_LINES);
    const added = after.slice(right, right + LOOKAHEAD_LINES);
    const next = removed.find((line) => added.includes(line));
    if (next !== undefined) {
      removed.length = removed.indexOf(next);
      added.length = added.indexOf(next);
    }
    shown.push(...common.map((line) => html`<div>  ${line}</div>`));
    shown.push(...removed.map((line) => html`<del>− ${line}</del>`));
    shown.push(...added.map((line) => html`<ins>+ ${line}</ins>`));
    left += removed.length;
    right += added.length;
  }
  return shown;
}
