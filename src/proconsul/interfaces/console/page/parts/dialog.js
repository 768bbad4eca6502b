/** The dialog in which changes are entered and confirmed, and the message after a change. */

import { ApiError } from "../lib/api.js";
import { Doubt, forgetAcceptedDoubts } from "../lib/doubts.js";
import { redraw } from "../lib/draw.js";
import { html } from "../lib/html.js";
import { refresh } from "../lib/live.js";
import { button, submitted } from "./controls.js";
import { difference } from "./difference.js";
import { status } from "./icons.js";
import { notice, prose } from "./layout.js";
import { forgetUnsaved, markUnsaved } from "./unsaved.js";

/** @import {View} from "../lib/html.js" */

/** @typedef {Record<string, string | undefined>} Typed The fields that the user has changed, even if no longer shown. */

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {(typed: Typed) => View} content
 * @property {(fields: Record<string, string>, typed: Typed) => Promise<string>} submit Returns what was done, or throws.
 * @property {(typed: Typed) => boolean} [isRefused] While it is true, the button is disabled. `content` says why.
 * @property {string} [verb] The label of the button. It is "Save" by default.
 * @property {string} [exit] The label of the button that closes it. It is "Cancel" by default, and "" omits it.
 * @property {string} [rights] The rules that `submit` needs.
 * @property {boolean} [destroys]
 * @property {boolean} [isDisposable] Its text is discarded without asking, as is that of a form that destroys.
 */

/**
 * @typedef {object} State
 * @property {Form} form
 * @property {number} number
 * @property {string} error
 * @property {Typed} typed
 * @property {Doubt} [doubt]
 * @property {boolean} [isBusy] The change is being sent. Closing would not stop it, so the dialog stays open.
 * @property {boolean} [isEdited]
 * @property {boolean} [isLeaving] The user is asked whether to discard the edits.
 */

export const SENDING = "Sending. This cannot be called back.";
const UNSAVED_NAME = "The open dialog";

/** @type {State | undefined} */
let current;
let opened = 0;
/** @type {Element | null | undefined} */
let shownNotice;
let message = { text: "", number: 0 };

/** @param {Form} form */
export function openDialog(form) {
  opened += 1;
  forgetAcceptedDoubts();
  forgetUnsaved(UNSAVED_NAME);
  current = { form, number: opened, error: "", typed: {} };
  redraw();
}

/**
 * Opens a dialog that changes nothing.
 * @param {string} title
 * @param {() => View} content
 */
export function openResult(title, content) {
  openDialog({ title, content, verb: "Done", exit: "", isDisposable: true, submit: async () => "" });
}

/**
 * @param {string} thing
 * @param {string | (() => string)} consequence A function keeps it current while the dialog is open.
 * @param {string} rights
 * @param {() => Promise<unknown>} remove It may return a list of remarks.
 */
export function confirmDeletion(thing, consequence, rights, remove) {
  openDialog({
    title: `Delete ${thing}?`,
    content: () => html`<p>${typeof consequence === "string" ? consequence : consequence()}</p>`,
    verb: "Delete",
    destroys: true,
    rights,
    submit: () =>
      remove().then((remarks) => [`Deleted ${thing}.`, ...(Array.isArray(remarks) ? remarks : [])].join(" ")),
  });
}

/**
 * Reports a change that was made, and reads everything again.
 * @param {string} text
 */
export function announce(text) {
  message = { text, number: message.number + 1 };
  refresh();
}

/**
 * Returns the reason why a change failed.
 * @param {unknown} error
 * @param {string} [rights]
 */
export function explained(error, rights) {
  if (error instanceof ApiError && error.isSessionOver) {
    return "Your session has ended, so nothing was changed. Copy what you have typed, and sign in again.";
  }
  if (error instanceof ApiError && error.isDenied && rights) return `${error.message}. This needs ${rights}.`;
  return error instanceof Error ? error.message : String(error);
}

export function overlays() {
  return html`
    ${current && dialog(current)}
    <div role="status">
      ${message.text && html`<div key=${message.number} class="message">${status("good", message.text)}</div>`}
    </div>`;
}

/** Opens the dialog if it has just been drawn. The browser then keeps the focus in it. */
export function showDialog() {
  const element = document.querySelector("dialog");
  if (element && !element.open) element.showModal();
  // In a long dialog, a new question would be out of sight.
  const last = element?.querySelector("form > :is(.notice, [role=alert]):has(+ footer)");
  if (last && last !== shownNotice) last.scrollIntoView({ block: "nearest" });
  shownNotice = last;
}

function close() {
  document.querySelector("dialog")?.close();
  forgetUnsaved(UNSAVED_NAME);
  current = undefined;
}

/** Its button is no submit button, so that Enter never accepts a doubt. @param {Doubt} doubt */
function doubtNotice(doubt, verb = "Save") {
  function insist() {
    doubt.accept();
    document.querySelector("dialog")?.querySelector("form")?.requestSubmit();
  }
  const { versions } = doubt;
  const details = html`
    ${versions && difference("when you opened it", versions[0], "now", versions[1])}
    <div class="tools">${button(`${verb} anyway`, insist, "danger")}</div>`;
  return html`<div role="alert">${notice("warn", prose(doubt.message), details)}</div>`;
}

/** @param {State} state */
function dialog(state) {
  const { form } = state;

  /** @param {SubmitEvent} event */
  async function submit(event) {
    const fields = submitted(event);
    if (state.isBusy) return;
    Object.assign(state, { isBusy: true, isLeaving: false, error: "", doubt: undefined });
    try {
      const outcome = await form.submit(fields, state.typed);
      if (outcome) announce(outcome);
      if (current === state) close();
    } catch (error) {
      if (error instanceof Doubt) state.doubt = error;
      else state.error = explained(error, form.rights);
    }
    state.isBusy = false;
    redraw();
  }

  /** @param {{target: HTMLInputElement}} event */
  function edit({ target }) {
    state.typed[target.name] = target.value;
    if (form.destroys || form.isDisposable) return;
    Object.assign(state, { isEdited: true, isLeaving: false });
    markUnsaved(UNSAVED_NAME);
  }

  /** Input during a save would look saved, and be lost when the dialog closes. @param {Event} event */
  function refuseWhileBusy(event) {
    if (state.isBusy) event.preventDefault();
  }

  /** @param {Event} [event] */
  function leave(event) {
    event?.preventDefault();
    if (state.isBusy) return;
    if (state.isEdited) state.isLeaving = true;
    else close();
  }

  const question = html`
    <div class="tools">
      ${button("Keep editing", () => (state.isLeaving = false))}${button("Discard", () => state.isBusy || close(), "danger")}
    </div>`;
  const exit = html`<button type="button" disabled=${state.isBusy} onclick=${leave}>${form.exit ?? "Cancel"}</button>`;
  // The browser closes the dialog at a second Escape in any case. The next drawing opens it again.
  return html`
    <dialog key=${state.number} aria-labelledby="dialog-title" oncancel=${leave} onclose=${redraw}>
      <form onsubmit=${submit} oninput=${edit} onbeforeinput=${refuseWhileBusy} onclick=${refuseWhileBusy}>
        <h2 id="dialog-title">${form.title}</h2>
        ${form.content(state.typed)}
        ${state.error && notice("bad", prose(state.error))}
        ${state.doubt && doubtNotice(state.doubt, form.verb)}
        ${state.isLeaving && notice("warn", "Discard what you have typed?", question)}
        <footer class="tools">
          ${state.isBusy && html`<span class="muted" role="status">${SENDING}</span>`}
          ${form.exit !== "" && exit}
          <button class=${form.destroys ? "danger" : "primary"} aria-disabled=${state.isBusy}
            disabled=${form.isRefused?.(state.typed)}>
            ${form.verb ?? "Save"}
          </button>
        </footer>
      </form>
    </dialog>`;
}
