/** Spells the sides of an intention as commands do. */

/** @import {Intention} from "../../types/api.js" */

const ALL_BRANCHES = "@branches";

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
 * Says in which sites an intention with this destination applies.
 * @param {string} destination
 */
export function scopeOf(destination) {
  const { site, name } = splitSide(destination);
  const services = name === "*" ? "all services" : name;
  if (!site) return `It applies to ${services} in every site, including branches.`;
  return `It applies to ${services} only in ${destination.startsWith("group:") ? `the group ${site}` : site}.`;
}

/**
 * Splits a side into its service and its datacenter or group, which may be empty.
 * @param {string} side
 */
export function splitSide(side) {
  const parts = /^(?:dc|group):([^/]+)\/(.*)/s.exec(side.replace(/^branches:/, `dc:${ALL_BRANCHES}/`));
  return parts ? { site: parts[1].toLowerCase(), name: parts[2] } : { site: "", name: side };
}
