/**
 * Joins the catalogs, the configured calls and the measured ones into one graph. Nothing is drawn here.
 *
 * The agent decides which targets are unused on purpose, and which calls are failovers (diagnostics/calls/failover.py).
 */

import { instanceSummary } from "./instances.js";

/** @import {FederatedServices, ListedCall} from "../../types/api.js" */
/** @import {Edge, InstanceSummary, Measures, SampledCall, SampledTraffic, Vertex} from "../../types/page.js" */

/** Reports name a peer like a datacenter with this suffix. */
export const PEER = ".peer";
/** @type {Record<string, InstanceSummary>} The states of a service without instances in the list. */
const STATES = {
  unknown: { health: "unknown", summary: "Unknown" },
  unlisted: { health: "unlisted", summary: "Not listed" },
  missing: { health: "critical", summary: "No instance" },
  imported: { health: "passing", summary: "Imported" },
};

export class ServiceGraph {
  /** @type {Map<string, Vertex>} */
  #vertices = new Map();
  /** @type {Map<string, Edge>} */
  #edges = new Map();
  /** @type {Map<string, Edge>} Where upstreams lead now, by `upstreamKey`. */
  #arrivals = new Map();
  #rows;
  #answering;
  #measured;

  /** @param {FederatedServices} list @param {ListedCall[]} calls @param {SampledTraffic | undefined} report */
  constructor(list, calls, report) {
    this.#rows = new Map(list.Services.map((row) => [row.Name.toLowerCase(), row]));
    this.#answering = new Set(list.Datacenters.filter(({ Status }) => Status === "ok").map(({ Name }) => Name));
    this.#measured = new Set(report?.Measured.map(({ Service, Datacenter }) => this.#vertex(Service, Datacenter)));
    for (const call of calls) this.#addCall(call);
    for (const call of report?.Calls.filter(({ LocalReply }) => !LocalReply) ?? []) {
      const edge = this.#edgeOf(call);
      edge.measures = edge.measures ? combined(edge.measures, call) : call;
    }
    this.edges = [...this.#edges.values()];
    this.report = report;
  }

  /**
   * Returns a service in each datacenter that has it.
   * @param {string} service
   */
  placesOf(service) {
    const row = this.#rows.get(service.toLowerCase());
    const datacenters = [...Object.keys(row?.Instances ?? {}), ...(row?.Unknown ?? [])];
    return datacenters.map((datacenter) => this.#vertex(service, datacenter));
  }

  /** @param {string} name @param {string} datacenter */
  #vertex(name, datacenter) {
    const id = `${datacenter}/${name.toLowerCase()}`;
    let vertex = this.#vertices.get(id);
    if (!vertex) {
      const row = this.#rows.get(name.toLowerCase());
      const isKnown = this.#answering.has(datacenter) || datacenter.endsWith(PEER);
      const state = isKnown ? ((row && instanceSummary(row, datacenter)) ?? STATES.unlisted) : STATES.unknown;
      vertex = { id, service: row?.Name ?? name, datacenter, ...state };
      this.#vertices.set(id, vertex);
    }
    return vertex;
  }

  /** @param {Vertex} from @param {Vertex} to */
  #edge(from, to, upstream = to.service) {
    const id = JSON.stringify([from.id, to.id]);
    const flags = { isMeasured: this.#measured.has(from), isDenied: false, isAllowed: false, isFailover: false };
    const edge = this.#edges.get(id) ?? { id, from, to, upstream, role: "", ...flags };
    this.#edges.set(id, edge);
    return edge;
  }

  /** @param {ListedCall} call */
  #addCall({ Source, Datacenter, Destination, Via, Targets }) {
    const from = this.#vertex(Source, Datacenter);
    const isStranded = !Targets.some(({ Role }) => Role === "used");
    for (const target of Targets.filter(({ Role }) => Role !== "absent")) {
      const to = this.#vertex(target.Service, target.Datacenter);
      if (to.health === "unlisted" && target.Healthy === 0) Object.assign(to, STATES.missing);
      if (to.datacenter.endsWith(PEER) && target.Healthy) Object.assign(to, STATES.imported);
      const edge = this.#edge(from, to, Destination);
      const role = isStranded && !target.Failover ? "stranded" : target.Role;
      if (["used", "stranded"].includes(role))
        this.#arrivals.set(upstreamKey(from, Destination, Via === "query"), edge);
      edge.isFailover = target.Failover && (edge.isFailover || !edge.role);
      edge.isDenied = target.Decision === "deny";
      edge.isAllowed = target.Decision === "allow";
      if (edge.role !== "used") edge.role = role;
    }
  }

  /** @param {SampledCall} call */
  #edgeOf({ Source, SourceDatacenter, Destination, DestinationDatacenter, DestinationPeer, IsQuery = false, Errors }) {
    const from = this.#vertex(Source, SourceDatacenter);
    const peer = DestinationPeer && DestinationPeer + PEER;
    const to = peer ? this.#vertex(`${Destination}.${peer}`, peer) : this.#vertex(Destination, DestinationDatacenter);
    // Envoy counts the calls that reach no instance for the first target, where the service may not run at all.
    const isUnserved = to.health === "unlisted" && Errors > 0;
    const arrival = this.#arrivals.get(upstreamKey(from, to.service, IsQuery));
    return arrival && (IsQuery || isUnserved) ? arrival : this.#edge(from, to);
  }
}

/** @param {Vertex} from @param {string} name @param {boolean} isQuery */
function upstreamKey(from, name, isQuery) {
  return JSON.stringify([from.id, name.toLowerCase(), isQuery]);
}

/**
 * Adds up two calls between the same services. Percentiles cannot be added, so the slower one counts.
 * @param {Measures} a
 * @param {Measures} b
 * @returns {Measures}
 */
export function combined(a, b) {
  return {
    Protocol: a.Protocol,
    Rate: a.Rate + b.Rate,
    Errors: a.Errors + b.Errors,
    Rejected: a.Rejected + b.Rejected,
    Forbidden: a.Forbidden + b.Forbidden,
    Open: a.Open + b.Open,
    Bytes: a.Bytes + b.Bytes,
    P50: Math.max(a.P50 ?? 0, b.P50 ?? 0) || null,
    P95: Math.max(a.P95 ?? 0, b.P95 ?? 0) || null,
  };
}
