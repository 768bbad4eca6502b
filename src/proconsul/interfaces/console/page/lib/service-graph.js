/** Joins the catalogs, the configured calls and Prometheus's samples into one graph. Nothing is drawn here. */

/** @import {Call, ServiceList} from "../../types/inventory.js" */
/** @import {Edge, Measures, Sample, Vertex} from "../../types/traffic.js" */

/** They pass on calls that the caller's proxy has counted already. */
const RELAYS = ["mesh-gateway", "terminating-gateway"];
/** A smaller rate is the rounding error of a subtraction. */
const RATE_MIN = 1e-6;

export class ServiceGraph {
  /** @type {Map<string, Vertex>} */
  #vertices = new Map();
  /** @type {Map<string, Edge>} */
  #edges = new Map();
  /** @type {Map<string, Vertex>} Where prepared queries lead now, by caller and name. */
  #queries = new Map();
  /** @type {Set<Vertex>} The callers whose proxies Prometheus scrapes. */
  scraped = new Set();
  #rows;
  #answering;

  /** @param {ServiceList} list @param {Call[]} calls @param {Sample[]} samples */
  constructor(list, calls, samples) {
    this.#rows = new Map(list.Services.map((row) => [row.Name.toLowerCase(), row]));
    this.#answering = new Set(list.Datacenters.filter(({ Status }) => Status === "ok").map(({ Name }) => Name));
    for (const call of calls) this.#addCall(call);
    for (const [edge, group] of Map.groupBy(samples, (sample) => this.#requestedEdge(sample))) {
      if (!edge) continue;
      if (group.some(({ metric }) => metric.figure === "responses")) this.#addRequests(edge, group);
      else addConnections(edge, group);
    }
    this.edges = [...this.#edges.values()].filter((edge) => edge.role || isActive(edge));
    for (const edge of this.edges.filter(({ from }) => this.scraped.has(from))) {
      const measures = measuresOf(edge);
      for (const name of /** @type {const} */ (["rate", "errors", "rejected"])) {
        if (measures[name] < RATE_MIN) measures[name] = 0;
      }
    }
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
      const counts = row && Object.hasOwn(row.Instances, datacenter) ? row.Instances[datacenter] : [0, 0, 0];
      vertex = { id, service: row?.Name ?? name, datacenter, ...healthOf(this.#answering.has(datacenter) && counts) };
      this.#vertices.set(id, vertex);
    }
    return vertex;
  }

  /** @param {Vertex} from @param {Vertex} to */
  #edge(from, to, upstream = to.service) {
    const id = JSON.stringify([from.id, to.id]);
    const edge = this.#edges.get(id) ?? { id, from, to, upstream, role: "", isDenied: false, isFailover: false };
    this.#edges.set(id, edge);
    return edge;
  }

  /** @param {Call} call */
  #addCall({ Source, Datacenter, Destination, Via, Targets }) {
    const from = this.#vertex(Source, Datacenter);
    const isStranded = !Targets.some(({ Role }) => Role === "used");
    for (const target of Targets) {
      const edge = this.#edge(from, this.#vertex(target.Service, target.Datacenter), Destination);
      const role = isStranded && !target.Failover ? "stranded" : target.Role;
      if (Via === "query" && ["used", "stranded"].includes(role))
        this.#queries.set(`${from.id} ${Destination.toLowerCase()}`, edge.to);
      edge.isFailover = target.Failover && (edge.isFailover || !edge.role);
      edge.isDenied = target.Decision === "deny";
      if (edge.role !== "used") edge.role = role;
    }
  }

  /**
   * Reads `[prefix~][subset.]service.namespace.datacenter`. The name of a service may have a dot, too.
   * @param {string} target
   */
  #target(target) {
    const parts = target.replace(/^.*~/, "").split(".");
    const name = parts.slice(0, -2).join(".");
    const service = this.#rows.has(name.toLowerCase()) ? name : name.slice(name.indexOf(".") + 1);
    return this.#vertex(service, parts[parts.length - 1]);
  }

  /** @param {Sample} sample */
  #requestedEdge({ metric }) {
    const { consul_source_service: source, consul_source_datacenter: datacenter } = metric;
    if (!source || !datacenter || RELAYS.includes(this.#rows.get(source.toLowerCase())?.Kind ?? "")) return undefined;
    const from = this.#vertex(source, datacenter);
    const named = this.#target(metric.consul_destination_target ?? "");
    const isQuery = metric.consul_destination_routing_type === "query";
    this.scraped.add(from);
    return this.#edge(from, (isQuery && this.#queries.get(`${from.id} ${named.service.toLowerCase()}`)) || named);
  }

  /**
   * Moves the responses of each zone to its own edge. Those that no instance sent stay with the requested target.
   * @param {Edge} requested
   * @param {Sample[]} samples
   */
  #addRequests(requested, samples) {
    const zoned = samples.filter(({ metric }) => metric.consul_failover_target);
    const clustersWithZones = new Set(zoned.map(({ metric }) => metric.consul_destination_target));
    for (const { metric, value } of samples) {
      const { figure, consul_failover_target: zone, envoy_response_code_class: codeClass } = metric;
      const edge = zone ? this.#edge(requested.from, this.#target(zone), requested.upstream) : requested;
      if (edge !== requested && !edge.role) edge.isFailover = true;
      if (figure === "responses") {
        addResponses(edge, codeClass, Number(value[1]));
        if (zone) addResponses(requested, codeClass, -Number(value[1]));
      } else if (figure === "p50" || figure === "p95") {
        if (!zone && clustersWithZones.has(metric.consul_destination_target)) continue;
        // Percentiles cannot be added up, so the slowest subset counts.
        measuresOf(edge)[figure] = Math.max(measuresOf(edge)[figure] ?? 0, Number(value[1]));
      }
    }
  }
}

/** @param {Edge} edge @returns {Measures} */
function measuresOf(edge) {
  return (edge.measures ??= { isHttp: false, rate: 0, errors: 0, rejected: 0, open: 0, bytes: 0 });
}

/** @param {Edge} edge @param {string} codeClass @param {number} rate */
function addResponses(edge, codeClass, rate) {
  const measures = measuresOf(edge);
  measures.isHttp = true;
  measures.rate += rate;
  if (codeClass === "5") measures.errors += rate;
  if (codeClass === "4") measures.rejected += rate;
}

/** @param {Edge} edge @param {Sample[]} samples */
function addConnections(edge, samples) {
  for (const figure of /** @type {const} */ (["rate", "errors", "open", "bytes"])) {
    for (const { metric, value } of samples) if (metric.figure === figure) measuresOf(edge)[figure] += Number(value[1]);
  }
}

/**
 * @param {number[] | false} counts Passing, warning and critical instances, if they are known.
 * @returns {Pick<Vertex, "health" | "summary">}
 */
function healthOf(counts) {
  if (!counts) return { health: "unknown", summary: "Unknown" };
  const [passing, warning, critical] = counts;
  const total = passing + warning + critical;
  if (!total) return { health: "critical", summary: "No instance" };
  if (passing === total) return { health: "passing", summary: `${total} passing` };
  const health = critical ? "critical" : "warning";
  return { health, summary: `${critical || warning} of ${total} ${health}` };
}

/** @param {Edge} edge */
export function isActive({ measures }) {
  return measures !== undefined && measures.rate + measures.open + measures.bytes >= RATE_MIN;
}
