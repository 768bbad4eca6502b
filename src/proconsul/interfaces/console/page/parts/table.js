/** Tables of any length. A long table has elements only for the rows in sight, and empty space for the others. */

import { redraw } from "../lib/draw.js";
import { html } from "../lib/html.js";
import { note } from "./layout.js";

/** @import {View} from "../lib/html.js" */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: T) => View} cell
 * @property {string} [width] In CSS. Columns without one share the rest.
 * @property {"wide" | "actions"} [kind] Phones do not show `wide` columns.
 */

/** The height of a row in controls.css. */
const ROW_PX = 40;
/** Up to this length a table is drawn whole, and its cells may have several lines. */
const SHORT_ROWS_MAX = 60;
/** Rows beyond both edges, so that the Tab key always finds a next one. */
const SPARE_ROWS = 4;

/** @type {Map<string, {row: number, key: number}>} The first row that was drawn of each table, and its key. */
const tops = new Map();

/**
 * @template T
 * @param {string} label It must be unique on the screen.
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 */
export function table(label, rows, columns, ifEmpty = "Nothing matches.") {
  if (!rows.length) return note(ifEmpty);
  const id = `table-${encodeURIComponent(label)}`;
  const isLong = rows.length > SHORT_ROWS_MAX;
  const [first, end] = isLong ? rowsInSight(id, rows.length) : [0, rows.length];
  const key = firstKey(id, first, end - first);
  return html`
    <div id=${id} class=${isLong ? "table long" : "table"} onscroll=${redraw}
      tabindex=${isLong && 0} role="group" aria-label=${label}>
      <table aria-label=${label} aria-rowcount=${rows.length + 1}>
        <thead><tr aria-rowindex="1">${columns.map(headCell)}</tr></thead>
        <tbody>
          ${space(first)}
          ${rows.slice(first, end).map(
            (row, at) => html`
            <tr key=${key + at} aria-rowindex=${first + at + 2}>
              ${columns.map((column) => html`<td class=${column.kind}>${column.cell(row)}</td>`)}
            </tr>`,
          )}
          ${space(rows.length - end)}
        </tbody>
      </table>
    </div>`;
}

/** @param {string} id @param {number} total */
function rowsInSight(id, total) {
  const shown = Math.ceil(innerHeight / ROW_PX) + SPARE_ROWS;
  const top = Math.floor((document.getElementById(id)?.scrollTop ?? 0) / ROW_PX);
  const first = Math.max(0, Math.min(top - SPARE_ROWS, total - shown));
  return [first, Math.min(total, first + shown)];
}

/**
 * Rows that stay in sight keep their keys, and so the focus. After a longer jump, the new rows take over the keys
 * of the old ones, since changing elements is faster than making them.
 * @param {string} id
 * @param {number} row
 * @param {number} shown
 */
function firstKey(id, row, shown) {
  const before = tops.get(id) ?? { row, key: 0 };
  const moved = row - before.row;
  const key = Math.abs(moved) < shown ? before.key + moved : before.key;
  tops.set(id, { row, key });
  return key;
}

/** @param {Column<never>} column */
function headCell({ name, kind, width = "auto" }) {
  return html`
    <th scope="col" class=${kind} style="width: ${width}">
      <span class=${kind === "actions" && "spoken"}>${name}</span>
    </th>`;
}

/** @param {number} rows */
function space(rows) {
  return rows > 0 && html`<tr aria-hidden="true" style="height: ${rows * ROW_PX}px" />`;
}
