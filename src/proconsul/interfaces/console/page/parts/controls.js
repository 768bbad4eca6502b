/** Buttons and the fields of forms, and controls whose value is a parameter of the address. */

import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { choose, parameter } from "../lib/route.js";
import { icon } from "./icons.js";
import { agentFeed } from "./reads.js";

/** @import {View} from "../lib/html.js" */
/** @typedef {string | [value: string, label: string]} Option */
/** @typedef {{target: HTMLInputElement}} Input */

/** With more datacenters, one is chosen by typing a part of its name. */
export const MENU_SITES_MAX = 12;

/** @param {View} label @param {() => unknown} action @param {"" | "primary" | "danger"} kind */
export function button(label, action, kind = "") {
  return html`<button type="button" class=${kind} onclick=${() => action()}>${label}</button>`;
}

/**
 * @param {string} label
 * @param {string} name
 * @param {string} value
 * @param {{required?: boolean, hint?: string, list?: string}} options
 */
export function textField(label, name, value = "", { required, hint, list } = {}) {
  return html`
    <label class="field">${label}
      <input name=${name} value=${value} required=${required} placeholder=${hint} list=${list}
        autocomplete="off" autocapitalize="off" spellcheck="false" />
    </label>`;
}

/** @param {string} label @param {string} name */
export function codeField(label, name, value = "", rows = 12) {
  return html`
    <label class="field">${label}<textarea name=${name} value=${value} rows=${rows} spellcheck="false" /></label>`;
}

/** @param {string} label @param {string} name @param {Option[]} options */
export function selectField(label, name, options, value = "") {
  return html`
    <label class="field">${label}
      <select name=${name} value=${value || undefined}>${optionList(options, value)}</select>
    </label>`;
}

/** @param {Option[]} options @param {string} selected */
function optionList(options, selected) {
  return options.map((option) => {
    const [value, label] = typeof option === "string" ? [option, option] : option;
    return html`<option key=${value} value=${value} selected=${value === selected}>${label}</option>`;
  });
}

/**
 * Keeps the browser from sending a form, and returns its fields.
 * @param {SubmitEvent} event
 */
export function submitted(event) {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
  return /** @type {Record<string, string>} */ (Object.fromEntries(data));
}

/**
 * A menu for the parameter `name`.
 * @param {string} label
 * @param {string} name
 * @param {Option[]} options
 */
export function picker(label, name, options, value = parameter(name)) {
  const change = (/** @type {Input} */ event) => choose({ [name]: event.target.value });
  return html`<select aria-label=${label} value=${value} onchange=${change}>${optionList(options, value)}</select>`;
}

/**
 * A row of buttons for the parameter `name`.
 * @param {string} label
 * @param {string} name
 * @param {[string, View][]} options
 * @param {Record<string, string>} others Further parameters that a choice sets.
 */
export function switcher(label, name, options, chosen = parameter(name), others = {}) {
  return html`
    <div class="switcher" role="group" aria-label=${label}>
      ${options.map(
        ([value, text]) => html`
        <button type="button" aria-pressed=${value === chosen} onclick=${() => choose({ ...others, [name]: value })}>
          ${text}
        </button>`,
      )}
    </div>`;
}

/** @param {string} label */
export function searchBox(label) {
  /** @param {Input} event */
  function change({ target }) {
    target.closest(".card")?.querySelector(".table")?.scrollTo(0, 0);
    choose({ q: target.value });
  }
  return html`
    <div class="search">
      ${icon("search")}
      <input type="search" aria-label=${label} aria-keyshortcuts="/" placeholder=${label}
        value=${parameter("q")} oninput=${change} spellcheck="false" />
    </div>`;
}

/**
 * Returns the rows whose text has all words of the search box.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string} textOf
 */
export function searched(rows, textOf) {
  const words = parameter("q").toLowerCase().split(" ").filter(Boolean);
  if (!words.length) return rows;
  return rows.filter((row) => {
    const text = textOf(row).toLowerCase();
    return words.every((word) => text.includes(word));
  });
}

/** @returns {string[]} */
export function datacenterNames() {
  return poll("catalog/datacenters", {}, { everyMs: 15_000 }).value?.toSorted() ?? [];
}

export function chosenDatacenter() {
  return parameter("dc") || (agentFeed().value?.Datacenter ?? "");
}

export function datacenterPicker() {
  const chosen = chosenDatacenter();
  return sitePicker("dc", [...new Set([...datacenterNames(), chosen])], chosen);
}

/**
 * Chooses a datacenter for the parameter `name`. Enter takes the first name that contains the typed text.
 * @param {string} name
 * @param {Option[]} options
 */
export function sitePicker(name, options, value = parameter(name)) {
  if (options.length <= MENU_SITES_MAX) return picker("Datacenter", name, options, value);
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  /** @param {Input} event */
  function change({ target }) {
    const typed = target.value.trim().toLowerCase();
    const matches = pairs.filter(([, label]) => label.toLowerCase().includes(typed));
    const match = matches.find(([site]) => site === typed) ?? matches[0];
    target.value = "";
    if (typed && match) choose({ [name]: match[0] });
  }
  return html`
    <div class="search site-picker">
      ${icon("federation")}
      <input aria-label="Datacenter" list="sites-${name}" onchange=${change} autocomplete="off" spellcheck="false"
        placeholder=${pairs.find(([site]) => site === value)?.[1] ?? value} />
      <datalist id="sites-${name}">${pairs.map(([, label]) => html`<option value=${label} />`)}</datalist>
    </div>`;
}
