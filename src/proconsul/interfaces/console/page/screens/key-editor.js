/** One key: its value, its lock, and how it differs from a draft or from another datacenter. */

import { path, send } from "../lib/api.js";
import { sentence, someNames } from "../lib/format.js";
import { html } from "../lib/html.js";
import {
  absent,
  changeLock,
  copiesLost,
  deleteKey,
  editable,
  isWritable,
  keyFeed,
  sharingFeed,
  writeKey,
} from "../lib/kv.js";
import { refresh } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { button, datacenterNames, picker } from "../parts/controls.js";
import { announce, confirmDeletion, explained, openDialog, SENDING } from "../parts/dialog.js";
import { difference } from "../parts/difference.js";
import { anchor, card, notice, prose } from "../parts/layout.js";
import { may, mayAny } from "../parts/permissions.js";
import { answered, missing } from "../parts/states.js";
import { forgetUnsaved, markUnsaved } from "../parts/unsaved.js";
import { createSession, sessionFields } from "./sessions.js";

/** @import {KeySharing} from "../../types/api.js" */
/** @import {KeyEntry} from "../../types/page.js" */
/** @import {Encoding} from "../lib/kv.js" */
/** @typedef {{base: KeyEntry, text: string, encoding: Encoding, error: string, isSaving: boolean}} Draft */

const WRITE = "`key:write`";

/** @type {Map<string, Draft>} Unsaved edits, by datacenter and key. They survive a visit to other screens. */
const drafts = new Map();

/** @param {string} key @param {string} dc */
export function keyEditor(key, dc) {
  const sharing = sharingFeed(key, dc);
  return answered(keyFeed(key, dc), "`key:read`", (found) => {
    const draft = drafts.get(`${dc}/${key}`);
    if (!found && !draft) return missing("key", key, { dc });
    const entry = found ?? absent(key);
    const mayWrite = isWritable(sharing) && may("key:write", key, dc);
    return [
      sharingNotice(sharing.value),
      draft && !draft.isSaving && draft.base.ModifyIndex !== entry.ModifyIndex && conflict(draft, entry),
      card(key, editor(entry, dc, Boolean(mayWrite)), found && mayWrite && actions(entry, dc)),
      comparison(entry, dc, draft),
    ];
  });
}

/** @param {KeySharing | null | undefined} sharing */
export function sharingNotice(sharing) {
  if (sharing?.ReadOnly) return notice("unknown", sentence(sharing.ReadOnly));
  if (!sharing?.CopiedTo.length) return "";
  return notice("unknown", `Shared: changes also reach ${someNames(sharing.CopiedTo)}`);
}

/** @param {Draft} draft @param {KeyEntry} entry */
function conflict(draft, entry) {
  const adopt = () => Object.assign(draft, { base: entry, error: "" });
  return notice(
    "warn",
    `Somebody else has ${entry.ModifyIndex ? "changed" : "deleted"} this key`,
    html`
    <p>Compare both versions below. You can save yours after you have accepted that it replaces theirs.</p>
    ${button("Let mine replace theirs", adopt)}`,
  );
}

/** @param {KeyEntry} entry @param {string} dc @param {boolean} mayWrite */
function editor(entry, dc, mayWrite) {
  const id = `${dc}/${entry.Key}`;
  const draft = drafts.get(id) ?? { base: entry, ...editable(entry.Value), error: "", isSaving: false };
  /** @param {{target: HTMLTextAreaElement}} event */
  function edit(event) {
    drafts.set(id, Object.assign(draft, { text: event.target.value }));
    markUnsaved(id, draft.text);
  }
  const discard = () => draft.isSaving || dropDraft(id);
  const holder = entry.Session && anchor(link("sessions", { dc, q: entry.Session }), entry.Session.slice(0, 8));
  const saveButton = html`
    <button class="primary" disabled=${!drafts.has(id) || draft.isSaving} onclick=${() => save(draft, dc)}>Save</button>`;
  return html`
    <div key=${id} class="padded stack">
      <label class="field">${draft.encoding === "base64" ? "Value in Base64, since it is not text" : "Value"}
        <textarea rows="12" value=${draft.text} oninput=${edit} readonly=${draft.isSaving || !mayWrite} spellcheck="false" />
      </label>
      ${draft.error && notice("bad", prose(draft.error))}
      <div class="spread">
        <p class="muted">
          Index ${entry.ModifyIndex} · Flags ${entry.Flags}${holder && [" · Locked by session ", holder]}
        </p>
        <div class="tools">
          ${draft.isSaving ? html`<span class="muted" role="status">${SENDING}</span>` : drafts.has(id) && button("Discard", discard)}
          ${mayWrite && saveButton}
        </div>
      </div>
    </div>`;
}

/** @param {string} id */
function dropDraft(id) {
  drafts.delete(id);
  forgetUnsaved(id);
}

/** @param {Draft} draft @param {string} dc */
async function save(draft, dc) {
  draft.isSaving = true;
  try {
    await writeKey(draft.base, dc, draft.text, draft.encoding);
    dropDraft(`${dc}/${draft.base.Key}`);
    announce(`Saved ${draft.base.Key}.`);
  } catch (error) {
    Object.assign(draft, { error: explained(error, WRITE), isSaving: false });
    refresh();
  }
}

/** @param {KeyEntry} entry @param {string} dc @param {Draft | undefined} draft */
function comparison(entry, dc, draft) {
  const others = datacenterNames().filter((name) => name !== dc);
  const other = others.includes(parameter("compare")) ? parameter("compare") : "";
  const stored = editable(entry.Value).text;
  let content = html`<p class="muted">There are no changes. Choose a datacenter to compare with.</p>`;
  if (other) {
    content = answered(keyFeed(entry.Key, other), "`key:read`", (there) =>
      there ? difference(dc, stored, other, editable(there.Value).text) : `The key does not exist in ${other}.`,
    );
  } else if (draft) {
    content = difference("stored", stored, "yours", draft.text);
  }
  const choice = picker("Compare with", "compare", [["", "Your changes"], ...others], other);
  return card("Compare", html`<div class="padded stack">${content}</div>`, choice);
}

/** @param {KeyEntry} entry @param {string} dc */
function actions(entry, dc) {
  const consequence = () => `Its value in ${dc} is lost. ${copiesLost(sharingFeed(entry.Key, dc))}`;
  const remove = () => confirmDeletion(entry.Key, consequence, WRITE, () => deleteKey(entry, dc));
  return [
    entry.Session
      ? button("Unlock", () => unlock(entry, dc))
      : mayAny("session:write", dc) && button("Lock", () => lock(entry, dc)),
    button("Delete", remove),
  ];
}

/** @param {KeyEntry} entry @param {string} dc */
function lock(entry, dc) {
  openDialog({
    title: `Lock ${entry.Key}`,
    verb: "Lock",
    rights: `${WRITE} and \`session:write\``,
    content: () => html`
      <p>A new session holds the lock. This keeps others from locking the key, but not from writing it.</p>
      ${sessionFields(dc)}`,
    async submit(fields) {
      const session = await createSession(fields, dc);
      try {
        await changeLock("lock", entry, dc, session);
      } catch (error) {
        await send("PUT", path`session/destroy/${session}`, { dc });
        throw error;
      }
      return `Locked ${entry.Key}.`;
    },
  });
}

/** @param {KeyEntry} entry @param {string} dc */
function unlock(entry, dc) {
  openDialog({
    title: `Unlock ${entry.Key}?`,
    verb: "Unlock",
    destroys: true,
    rights: WRITE,
    content: () => html`<p>Its holder loses the lock, and another program may take it at once.</p>`,
    submit: () => changeLock("unlock", entry, dc, entry.Session ?? "").then(() => `Unlocked ${entry.Key}.`),
  });
}
