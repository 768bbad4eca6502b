/**
 * Merges the datacenters that have the same services, calls and states, so that they share a lane.
 * Rates do not count, and an idle call is like a healthy one. Otherwise lanes would split all the time.
 */

import { title } from "./format.js";
import { combined } from "./service-graph.js";

/** @import {Edge, Picture, Vertex} from "../../types/page.js" */

/** Fewer alike datacenters keep their own lanes. */
const SHARED_MIN = 3;

/**
 * Returns the picture with one lane for each group of alike datacenters. Their rates are added up.
 * @param {Picture} picture
 * @param {(edge: Edge) => string} faultOf Calls are alike only if this is equal.
 * @param {(datacenter: string) => boolean} staysApart
 * @returns {Picture} The edges keep their order.
 */
export function withSharedLanes(picture, faultOf, staysApart) {
  const groups = alikeGroups(picture, faultOf, staysApart);
  const laneOf = (/** @type {string} */ datacenter) => {
    const group = groups.get(datacenter);
    return group ? `${group[0]} and ${group.length - 1} alike sites` : datacenter;
  };
  /** @type {Map<string, Vertex>} */
  const vertices = new Map();
  /** @param {Vertex} vertex */
  function shared(vertex) {
    const group = groups.get(vertex.datacenter);
    const datacenter = laneOf(vertex.datacenter);
    const id = `${datacenter}/${vertex.service.toLowerCase()}`;
    const summary = `${title(vertex.health)} in ${group?.length}`;
    const found = vertices.get(id) ?? (group ? { ...vertex, id, datacenter, summary } : vertex);
    vertices.set(id, found);
    return found;
  }
  picture.vertices.forEach(shared);
  /** @type {Map<string, Edge>} */
  const edges = new Map();
  for (const edge of picture.edges) {
    const from = shared(edge.from);
    const to = shared(edge.to);
    const id = JSON.stringify([from.id, to.id]);
    const first = edges.get(id);
    if (!first) edges.set(id, { ...edge, id, from, to, example: edge });
    else if (edge.measures) first.measures = first.measures ? combined(first.measures, edge.measures) : edge.measures;
  }
  const lanes = new Map([...picture.lanes].map(([name, remark]) => [laneOf(name), remark]));
  return { vertices: [...vertices.values()], edges: [...edges.values()], lanes };
}

/**
 * Returns the sorted names of its group for each datacenter that is in one.
 * @param {Picture} picture
 * @param {(edge: Edge) => string} faultOf
 * @param {(datacenter: string) => boolean} staysApart
 */
function alikeGroups({ vertices, edges, lanes }, faultOf, staysApart) {
  const traits = new Map([...lanes].map(([name, remark]) => [name, [remark]]));
  for (const { datacenter, service, health } of vertices) traits.get(datacenter)?.push(`${service} ${health}`);
  for (const edge of edges) {
    const ends = [edge.from, edge.to];
    for (const own of new Set(ends.map(({ datacenter }) => datacenter))) {
      const names = ends.map(({ service, datacenter }) => [service, datacenter === own ? "" : datacenter]);
      traits.get(own)?.push(JSON.stringify([names, faultOf(edge)]));
    }
  }
  const candidates = [...lanes.keys()].filter((name) => !staysApart(name)).sort();
  const groups = Map.groupBy(candidates, (name) => JSON.stringify(traits.get(name)?.sort()));
  const large = [...groups.values()].filter((group) => group.length >= SHARED_MIN);
  return new Map(large.flatMap((group) => group.map((name) => [name, group])));
}
