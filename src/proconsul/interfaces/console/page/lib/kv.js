/** Reads and writes keys. Every write names the version that the user saw, so no other change is lost. */

import { ApiError, path, request, send } from "./api.js";
import { count, someNames } from "./format.js";
import { parseBase64 } from "./input.js";
import { poll, watch } from "./live.js";

/** @import {KeySharing} from "../../types/api.js" */
/** @import {KeyEntry} from "../../types/page.js" */
/** @import {Feed} from "./live.js" */
/** @typedef {"text" | "crlf" | "base64"} Encoding */

/** @param {string} key @param {string} dc @returns {Feed<KeyEntry | null>} */
export function keyFeed(key, dc) {
  /** @param {string} text */
  const decode = (text) => JSON.parse(text.replace(/"Flags": ?(\d+)/, '"Flags":"$1"'))?.[0] ?? null;
  return watch(path`kv/${key}`, { dc }, { decode });
}

/**
 * Follows where else a write would arrive, and whether the keys are a read-only copy.
 * @param {string} key
 * @param {string} dc
 * @returns {Feed<KeySharing | null>}
 */
export function sharingFeed(key, dc, isFolder = false) {
  const query = { dc, key, recurse: isFolder ? 1 : "", stale: 1 };
  return poll("internal/key-sharing", query, { everyMs: 5000, retryMs: 30_000 });
}

/**
 * Returns true once the servers have said that keys are no copy. If they cannot tell, the write itself decides.
 * @param {Feed<KeySharing | null>} sharing
 */
export function isWritable({ value, error }) {
  return value === undefined ? Boolean(error) : !value?.ReadOnly;
}

/**
 * Says where else a deletion takes effect, or returns "".
 * @param {Feed<KeySharing | null>} sharing
 */
export function copiesLost({ value, error }) {
  if (error || !value) return "If keys are shared, their copies in other datacenters are deleted too.";
  if (!value.CopiedTo.length) return "";
  const places = `${count(value.CopiedTo.length, "other datacenter")}: ${someNames(value.CopiedTo)}`;
  return `The keys under ${someNames(value.Prefixes)} are shared, so this also deletes the copies in ${places}.`;
}

/**
 * Returns the version of a key that does not exist.
 * @param {string} key
 * @returns {KeyEntry}
 */
export function absent(key) {
  return { Key: key, Value: null, Flags: "0", ModifyIndex: 0 };
}

/**
 * Returns a value in a form that survives a text area, which turns all line ends into "\n".
 * @param {string | null} base64
 * @returns {{text: string, encoding: Encoding}}
 */
export function editable(base64) {
  const bytes = parseBase64(base64 ?? "");
  const decoded = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  const isCrlf = decoded.includes("\r\n") && !/(?<!\r)\n/.test(decoded);
  const text = isCrlf ? decoded.replaceAll("\r\n", "\n") : decoded;
  if (/[\0-\x08\x0b-\x1f\ufffd]/.test(text)) return { text: base64 ?? "", encoding: "base64" };
  return { text, encoding: isCrlf ? "crlf" : "text" };
}

/** @param {string} text @param {Encoding} encoding */
function bytesOf(text, encoding) {
  if (encoding === "base64") return parseBase64(text);
  return new TextEncoder().encode(encoding === "crlf" ? text.replaceAll("\n", "\r\n") : text);
}

/**
 * Replaces the value of this version, and keeps its flags. Throws if the key has changed.
 * @param {KeyEntry} seen
 * @param {string} dc
 * @param {string} text
 * @param {Encoding} encoding
 */
export async function writeKey(seen, dc, text, encoding) {
  const query = { dc, cas: seen.ModifyIndex, flags: seen.Flags };
  const answer = await request("PUT", path`kv/${seen.Key}`, query, { body: bytesOf(text, encoding) });
  if (JSON.parse(answer.text)) return;
  throw new Error(seen.ModifyIndex ? "The key has changed, so nothing was written." : "This key exists already.");
}

/**
 * Deletes this version. Throws if the key has changed.
 * @param {KeyEntry} seen
 * @param {string} dc
 */
export async function deleteKey(seen, dc) {
  const isDeleted = await send("DELETE", path`kv/${seen.Key}`, { dc, cas: seen.ModifyIndex });
  if (!isDeleted) throw new Error("The key has changed, so it was not deleted.");
}

/**
 * Takes or releases a lock. Both write the value, so a transaction checks the version first.
 * @param {"lock" | "unlock"} verb
 * @param {KeyEntry} seen
 * @param {string} dc
 * @param {string} session
 */
export async function changeLock(verb, { Key, Value, Flags, ModifyIndex }, dc, session) {
  const operations = [
    { KV: { Verb: "check-index", Key, Index: ModifyIndex } },
    { KV: { Verb: verb, Key, Value, Flags, Session: session } },
  ];
  await transact(JSON.stringify(operations).replace(/"Flags":"(\d+)"/, '"Flags":$1'), dc);
}

/**
 * Deletes all keys in a folder and below it. Unlike a URL, a transaction names any prefix exactly.
 * @param {string} folder It ends with a slash.
 * @param {string} dc
 */
export function deleteFolder(folder, dc) {
  return transact(JSON.stringify([{ KV: { Verb: "delete-tree", Key: folder } }]), dc);
}

/** @param {string} body @param {string} dc */
async function transact(body, dc) {
  try {
    await request("PUT", "txn", { dc }, { body });
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 409) throw error;
    throw new ApiError(error.status, JSON.parse(error.message).Errors[0].What);
  }
}
