/** Spells the sides of an intention as commands do, and refuses names that would match nothing. */

import { send } from "../lib/api.js";

/** @import {Intention, NameMistake} from "../../types/api.js" */
/** @typedef {{Name?: string, Sources?: {Name: string, Peer?: string}[]}} Entry */

const ALL_BRANCHES = "@branches";
const NAMES_PER_REQUEST = 32;

/** @param {Partial<Intention>} intention */
export function sourceOf({ SourceName = "", SourceDatacenter }) {
  if (SourceDatacenter === ALL_BRANCHES) return `branches:${SourceName}`;
  return SourceDatacenter ? `dc:${SourceDatacenter}/${SourceName}` : SourceName;
}

/** @param {Partial<Intention>} intention */
export function destinationOf({ DestinationName = "", DestinationDatacenter, DestinationGroup }) {
  if (DestinationGroup) return `group:${DestinationGroup}/${DestinationName}`;
  return DestinationDatacenter ? `dc:${DestinationDatacenter}/${DestinationName}` : DestinationName;
}

/**
 * Splits a side into its service and its datacenter or group, which may be empty.
 * @param {string} side
 */
export function splitSide(side) {
  const parts = /^(?:dc|group):([^/]+)\/(.*)/s.exec(side.replace(/^branches:/, `dc:${ALL_BRANCHES}/`));
  return parts ? { site: parts[1].toLowerCase(), name: parts[2] } : { site: "", name: side };
}

/**
 * Throws if a name is SERVICE.SITE, but belongs to no service. The agent decides that.
 * @param {{source: string[], destination: string[]}} added The names that a write adds.
 * @param {boolean} [inEntry]
 */
export async function refuseMistakes(added, inEntry = false) {
  for (const [side, names] of Object.entries(added)) {
    const dotted = names.filter((name) => String(name).includes("."));
    for (let at = 0; at < dotted.length; at += NAMES_PER_REQUEST) {
      const query = { [side]: dotted.slice(at, at + NAMES_PER_REQUEST), entry: inEntry ? "true" : "" };
      /** @type {NameMistake[] | null} */
      const mistakes = await send("GET", "internal/intentions/mistakes", query);
      if (mistakes?.length) throw new Error(mistakes[0].Reason);
    }
  }
}

/**
 * Does the same for the names that a `service-intentions` entry adds to the stored one.
 * @param {Entry} entry
 * @param {Entry} stored
 */
export async function refuseMistakesInEntry(entry, stored) {
  const callers = (/** @type {Entry} */ { Sources }) =>
    (Array.isArray(Sources) ? Sources : []).filter((source) => source && !source.Peer).map(({ Name }) => Name);
  const known = callers(stored);
  const source = callers(entry).filter((name) => !known.includes(name));
  await refuseMistakes({ source, destination: entry.Name === stored.Name ? [] : [entry.Name ?? ""] }, true);
}
