/** The key-value store as folders. The chosen key is shown by key-editor.js. */

import { path } from "../lib/api.js";
import { count, someNames } from "../lib/format.js";
import { html } from "../lib/html.js";
import { absent, copiesLost, deleteFolder, isWritable, sharingFeed, writeKey } from "../lib/kv.js";
import { watch } from "../lib/live.js";
import { choose, link, parameter } from "../lib/route.js";
import {
  button,
  chosenDatacenter,
  codeField,
  datacenterPicker,
  searchBox,
  searched,
  selectField,
  textField,
} from "../parts/controls.js";
import { openDialog } from "../parts/dialog.js";
import { icon } from "../parts/icons.js";
import { anchor, heading } from "../parts/layout.js";
import { may, mayAny } from "../parts/permissions.js";
import { answered, empty, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";
import { keyEditor, sharingNotice } from "./key-editor.js";

/** @import {Feed} from "../lib/live.js" */

/** @type {[string, string][]} */
const ENCODINGS = [
  ["text", "Text"],
  ["base64", "Base64, for binary data"],
];

export function keys() {
  const [dc, key] = [chosenDatacenter(), parameter("key")];
  const folder = key ? key.slice(0, key.lastIndexOf("/") + 1) : parameter("folder");
  const sharing = folder && sharingFeed(folder, dc);
  const create =
    (!sharing || isWritable(sharing)) &&
    mayAny("key:write", dc) &&
    button("New key", () => createKey(folder, dc), "primary");
  const isDeletable = !key && folder.endsWith("/") && folderFeed(folder, dc).value && may("key:write", folder, dc);
  const remove =
    isDeletable && isWritable(sharingFeed(folder, dc, true)) && button("Delete folder", () => removeFolder(folder, dc));
  const invitation = statePage("file", "Choose a key", "You can see its value, and compare it between datacenters.");
  return html`
    ${heading("Keys", breadcrumbs(folder, dc), [datacenterPicker(), remove, create])}
    <div class="with-index">
      <section class="card"><header>${searchBox("Search this folder")}</header>${listing(folder, dc)}</section>
      <div class="stack">
        ${key ? keyEditor(key, dc) : [sharing && sharingNotice(sharing.value), invitation]}
      </div>
    </div>`;
}

/** @param {string} folder @param {string} dc */
function breadcrumbs(folder, dc) {
  const names = folder.split("/").slice(0, -1);
  const upTo = (/** @type {number} */ at) => link("keys", { dc, folder: `${names.slice(0, at + 1).join("/")}/` });
  return [anchor(link("keys", { dc }), dc), names.map((name, at) => [" / ", anchor(upTo(at), name)])];
}

/** @param {string} folder @param {string} dc @returns {Feed<string[] | null>} */
function folderFeed(folder, dc, separator = "/") {
  return watch(path`kv/${folder}`, { dc, keys: 1, separator });
}

/** @param {string} folder @param {string} dc */
function listing(folder, dc) {
  return answered(folderFeed(folder, dc), "`key:list` for this folder", (names) => {
    if (!names?.length) return empty("keys", "This folder is empty.", "`key:read`");
    const rows = searched(names, (name) => name.slice(folder.length));
    return table("Keys", rows, [{ name: "Name", cell: (name) => entryLink(name, folder, dc) }]);
  });
}

/**
 * A folder may also be a key with a value.
 * @param {string} name
 * @param {string} folder
 * @param {string} dc
 */
function entryLink(name, folder, dc) {
  const isFolder = name.endsWith("/") && name !== folder;
  const address = link("keys", isFolder ? { dc, folder: name } : { dc, key: name, q: parameter("q") });
  return html`
    <a class="entry" href=${address} aria-current=${name === parameter("key")}>
      ${icon(isFolder ? "folder" : "file")}${name.slice(folder.length) || "(this folder)"}
    </a>`;
}

/** @param {string} folder @param {string} dc */
function removeFolder(folder, dc) {
  const consequence = (/** @type {string[] | null} */ names) =>
    html`<p>This deletes ${count(names?.length ?? 0, "key")} in ${dc}: ${someNames(names ?? [])}</p>
      <p>${copiesLost(sharingFeed(folder, dc, true))}</p>`;
  openDialog({
    title: `Delete the folder ${folder}?`,
    verb: "Delete",
    destroys: true,
    rights: "`key:write` for all keys in it",
    content: () => answered(folderFeed(folder, dc, ""), "`key:list` for this folder", consequence),
    async submit() {
      await deleteFolder(folder, dc);
      choose({ folder: folder.replace(/[^/]*\/$/, "") });
      return `Deleted the folder ${folder}.`;
    },
  });
}

/** @param {string} folder @param {string} dc */
function createKey(folder, dc) {
  // `kv get /app` reads the key `app`. Only the API can create a folder that begins with a slash.
  const keyOf = (/** @type {string} */ typed) => (folder.startsWith("/") ? typed : typed.replace(/^\//, ""));
  /** @param {string} typed */
  function sharingOf(typed) {
    const parent = keyOf(typed).replace(/[^/]*$/, "");
    return parent ? sharingFeed(parent, dc).value : undefined;
  }
  openDialog({
    title: `New key in ${dc}`,
    content: ({ key = folder }) => [
      textField("Key", "key", folder, { required: true }),
      sharingNotice(sharingOf(key)),
      codeField("Value", "value"),
      selectField("Encoding", "encoding", ENCODINGS),
    ],
    isRefused: ({ key = folder }) => Boolean(sharingOf(key)?.ReadOnly),
    rights: "`key:write`",
    async submit({ key: typed, value, encoding }) {
      const key = keyOf(typed);
      await writeKey(absent(key), dc, value, encoding === "base64" ? encoding : "text");
      choose({ key });
      return `Created ${key}.`;
    },
  });
}
