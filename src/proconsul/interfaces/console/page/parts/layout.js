/** The boxes of which all screens consist. */

import { count, sentence } from "../lib/format.js";
import { html } from "../lib/html.js";
import { screenName } from "../lib/route.js";
import { copyable } from "./copy.js";
import { icon, toneOf } from "./icons.js";
import { mayOpen } from "./permissions.js";

/** @import {Step} from "../../types/api.js" */
/** @typedef {Pick<Step, "Condition" | "What" | "Commands">} Advice */
/** @typedef {[label: string, value: View, tone?: Tone | false]} Figure */
/** @import {View} from "../lib/html.js" */
/** @import {Tone} from "./icons.js" */

/** @param {string} name @param {View} summary @param {View} [tools] */
export function heading(name, summary, tools) {
  return html`
    <header class="heading">
      <div><h1>${name}</h1><p>${summary}</p></div>
      <div class="tools">${tools}</div>
    </header>`;
}

/** @param {View} name @param {View} content @param {View} [tools] */
export function card(name, content, tools) {
  return html`
    <section class="card">
      <header><h2>${name}</h2><div class="tools">${tools}</div></header>
      ${content}
    </section>`;
}

/**
 * A card that shows only its name and its state until it is opened.
 * @param {string} name
 * @param {View} state
 * @param {View} content
 * @param {boolean} isOpen
 */
export function foldedCard(name, state, content, isOpen) {
  return html`<details class="card" open=${isOpen}><summary><h2>${name}</h2>${state}</summary>${content}</details>`;
}

/**
 * A row of large figures.
 * @param {Figure[]} entries
 */
export function figures(entries) {
  return html`
    <dl class="figures">
      ${entries.map(
        ([label, value, tone]) => html`
        <div class=${tone}><dt>${label}</dt><dd>${value}${tone && icon(tone)}</dd></div>`,
      )}
    </dl>`;
}

/**
 * A figure that counts the parts in the worst state, so that a red number is a number of failures.
 * @param {string} label
 * @param {{State: string}[]} parts
 * @returns {Figure}
 */
export function tally(label, parts) {
  const words = { fails: "failing", degraded: "degraded", unknown: "unknown", works: "healthy", offline: "offline" };
  const [worst, ...others] = Object.entries(words)
    .map(([state, word]) => ({ state, word, amount: parts.filter(({ State }) => State === state).length }))
    .filter(({ amount }) => amount);
  if (!worst) return [label, "None", false];
  const rest = others.filter(({ state }) => state !== "works").map(({ amount, word }) => `, ${amount} ${word}`);
  return [
    label,
    html`<span class="amount">${worst.amount}</span><small> of ${parts.length} ${worst.word}${rest}</small>`,
    toneOf(worst.state),
  ];
}

/**
 * Names with values. Those without a value are left out.
 * @param {[string, View][]} entries
 */
export function facts(entries) {
  const given = entries.filter(([, value]) => value || value === 0);
  return html`<dl class="facts">${given.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;
}

/**
 * Shows all names. The cell of a table may set a limit, and its tooltip then has the rest.
 * @param {string[] | null | undefined} names
 */
export function chips(names, shownMax = Infinity) {
  if (!names?.length) return "";
  return html`
    <span class="chips" title=${names.join(", ")}>
      ${names.slice(0, shownMax).map((name) => html`<span class="chip">${name}</span>`)}
      ${names.length > shownMax && html`<span class="muted">+${names.length - shownMax}</span>`}
    </span>`;
}

/**
 * Shows a sentence in which commands stand between backticks.
 * @param {string} text
 */
export function prose(text) {
  return text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));
}

/**
 * Lets an address or a list of ports wrap between its parts, so that no number is cut in two.
 * @param {string} text
 */
export function withWholePorts(text) {
  return text.split(/(?=:\d+$)|(?<=,)/).map((part, at) => [at > 0 && html`<wbr />`, part]);
}

/**
 * Shows the likeliest step of a remedy, and folds the others.
 * @param {Advice[] | undefined} steps Neighbours with the same condition form one alternative.
 */
export function remedy(steps) {
  if (!steps?.length) return "";
  const continues = steps.map(({ Condition }, at) => Condition === steps[at - 1]?.Condition);
  const [first, ...rest] = steps.map((step, at) => stepView(step, continues[at]));
  const next = [...continues.slice(1), false].indexOf(false);
  const others = continues.filter((value) => !value).length - 1;
  const label = [next && count(next, "more step"), others && count(others, "alternative")];
  const paragraphs = rest.map((view) => html`<p>${view}</p>`);
  return html`
    <div class="remedy">
      <p><b>What to do:</b> ${first}</p>
      ${rest.length > 0 && folded(label.filter(Boolean).join(" and "), paragraphs)}
    </div>`;
}

/**
 * Shows a sentence with a button for each command. A full stop after a wide box would get a line of its own.
 * @param {Advice} step
 * @param {boolean} continues True if it follows a step with the same condition.
 */
function stepView({ Condition, What, Commands }, continues) {
  const lead = continues ? "Then " : Condition && `If ${Condition}: `;
  const parts = sentence(lead + What).split("`");
  return parts.map((part, at) => {
    if (at % 2) return Commands.includes(part) ? copyable(part) : html`<code>${part}</code>`;
    return part === "." && Commands.includes(parts[at - 1]) ? "" : part;
  });
}

/** @param {string} label @param {View} content */
export function folded(label, content) {
  return html`<details class="folded"><summary>${label}</summary>${content}</details>`;
}

/**
 * Folds the message of a failed request.
 * @param {{message: string}} error
 */
export function rawError({ message }) {
  return folded("The agent's error", html`<p class="mono">${message}</p>`);
}

/** @param {Tone} tone @param {View} headline @param {View} [details] */
export function notice(tone, headline, details) {
  return html`
    <div class="notice ${tone}">
      ${icon(tone)}
      <div><strong role=${tone === "bad" ? "alert" : "status"}>${headline}</strong><div>${details}</div></div>
    </div>`;
}

/**
 * The content of a card that has nothing to list.
 * @param {string} text
 */
export function note(text) {
  return html`<p class="padded muted">${prose(text)}</p>`;
}

/**
 * A name with a link to its screen. It is plain text if the token cannot read that screen.
 * @param {string} address
 * @param {View} text
 */
export function anchor(address, text) {
  return shortcut(address, text) || text;
}

/**
 * A link that is left out if the token cannot read its screen.
 * @param {string} address
 * @param {View} text
 */
export function shortcut(address, text) {
  return mayOpen(screenName(address)) && html`<a href=${address}>${text}</a>`;
}
