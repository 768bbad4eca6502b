/**
 * Asks Prometheus for past traffic, through the agent's metrics proxy. The agents only know the present.
 *
 * Envoy counts responses for the target that was asked for. If that target can fail over, Envoy counts them again
 * by zone, and the agent makes each failover target a zone (mesh/envoy/upstreams.py).
 */

import { poll } from "./live.js";

/** @import {FederatedServices} from "../../types/api.js" */
/** @import {Measures, Sample, SampledCall, SampledTraffic} from "../../types/page.js" */
/** @import {Feed} from "./live.js" */

const EVERY_MS = 10_000;
/** These gateways forward calls that the caller's proxy has counted already. */
const FORWARDERS = ["mesh-gateway", "terminating-gateway"];
/** A smaller rate is the rounding error of a subtraction. */
export const RATE_MIN = 1e-6;
const IDLE = { Rate: 0, Errors: 0, Rejected: 0, Forbidden: 0, Open: 0, Bytes: 0, P50: null, P95: null };
const LABELS = [
  "consul_source_service",
  "consul_source_datacenter",
  "consul_destination_target",
  "consul_destination_routing_type",
  "consul_failover_target",
];

/**
 * Returns one query for all figures, so that they are from the same instant. The label `figure` tells them apart.
 * @param {string} period
 */
function query(period) {
  const series = (/** @type {string} */ name, labels = "") =>
    `envoy_cluster_${name}{consul_destination_target!=""${labels}}`;
  const rate = (/** @type {string} */ name, labels = "") => `rate(${series(name, labels)}[${period}])`;
  /** @param {string} expression @param {string[]} more */
  const sum = (expression, ...more) => `sum by(${[...LABELS, ...more]})(${expression})`;
  const withZones = (/** @type {string} */ name, labels = "") =>
    `${rate(name, labels)} or ${rate(`zone_${name}`, labels)}`;
  const buckets = sum(withZones("upstream_rq_time_bucket"), "le");
  const unserved = rate("upstream_cx_none_healthy");
  return Object.entries({
    responses: sum(withZones("upstream_rq_xx"), "envoy_response_code_class"),
    Forbidden: `${sum(withZones("upstream_rq", ',envoy_response_code="403"'))}>0`,
    P50: `histogram_quantile(0.5,${buckets})>=0`,
    P95: `histogram_quantile(0.95,${buckets})>=0`,
    Rate: sum(`${rate("upstream_cx_total")}+${unserved}`),
    Errors: `${sum(`${rate("upstream_cx_connect_fail")}+${unserved}`)}>0`,
    // A single scrape has gauges but no rates, and HTTP would pass for TCP.
    Open: `${sum(`${series("upstream_cx_active")} and ${unserved}`)}>0`,
    Bytes: `${sum(`${rate("upstream_cx_rx_bytes_total")}+${rate("upstream_cx_tx_bytes_total")}`)}>0`,
  })
    .map(([figure, expression]) => `label_replace(${expression},"figure","${figure}","","")`)
    .join(" or ");
}

/** @param {string} text @returns {Sample[]} */
function decode(text) {
  const samples = text.startsWith("{") && JSON.parse(text).data?.result;
  if (Array.isArray(samples) && samples.every((sample) => sample?.metric && sample.value)) return samples;
  throw new Error("The response is not from Prometheus: check ui_config.metrics_proxy.base_url");
}

/**
 * @param {string} period The time over which rates are averaged, such as "5m".
 * @returns {Feed<Sample[]>}
 */
export function samplesFeed(period) {
  const options = { everyMs: EVERY_MS, retryMs: EVERY_MS, decode };
  return poll("internal/ui/metrics-proxy/api/v1/query", { query: query(period) }, options);
}

/**
 * Returns the samples in the form in which agents report the present traffic.
 * @param {Sample[]} samples
 * @param {FederatedServices} list
 * @returns {SampledTraffic}
 */
export function reportOf(samples, { Services }) {
  const kinds = new Map(Services.map(({ Name, Kind }) => [Name.toLowerCase(), Kind]));
  const counted = samples.filter(
    ({ metric: { consul_source_service: source, consul_source_datacenter: datacenter } }) =>
      source && datacenter && !FORWARDERS.includes(kinds.get(source.toLowerCase()) ?? ""),
  );
  const labels = LABELS.filter((label) => label !== "consul_failover_target");
  const clusters = Map.groupBy(counted, ({ metric }) => labels.map((label) => metric[label]).join(" "));
  const pairs = Map.groupBy(
    [...clusters.values()].flatMap((cluster) => callsOf(cluster, kinds)),
    (call) => [call.Source, call.SourceDatacenter, call.Destination, call.DestinationDatacenter].join(" "),
  );
  // With failover, one cluster counts the requests, and others count the connections that carry them.
  const calls = [...pairs.values()].flatMap((pair) => {
    const requests = pair.filter(({ Protocol }) => Protocol === "http");
    return requests.length ? requests : pair;
  });
  return {
    Calls: calls.filter(({ Rate, Open, Bytes }) => Rate + Open + Bytes > 0),
    Measured: calls.map((call) => ({ Service: call.Source, Datacenter: call.SourceDatacenter })),
    Gaps: [],
  };
}

/**
 * Returns a call for each zone of a cluster. Responses that no instance sent stay with the requested target.
 * @param {Sample[]} cluster
 * @param {Map<string, string>} kinds The known services.
 * @returns {SampledCall[]}
 */
function callsOf(cluster, kinds) {
  const [{ metric: labels }] = cluster;
  const isHttp = cluster.some(({ metric }) => metric.figure === "responses");
  const byZone = Map.groupBy(cluster, ({ metric }) => metric.consul_failover_target ?? "");
  const [requested, ...zones] = [...new Set(["", ...byZone.keys()])].map((zone) => ({
    Source: labels.consul_source_service,
    SourceDatacenter: labels.consul_source_datacenter,
    IsQuery: !zone && labels.consul_destination_routing_type === "query",
    ...destinationOf(zone || (labels.consul_destination_target ?? ""), kinds),
    ...measuresOf(byZone.get(zone) ?? [], isHttp),
  }));
  for (const figure of /** @type {const} */ (["Rate", "Errors", "Rejected", "Forbidden"])) {
    const rest = zones.reduce((rate, zone) => rate - zone[figure], requested[figure]);
    requested[figure] = rest < RATE_MIN ? 0 : rest;
  }
  return zones.length ? [{ ...requested, P50: null, P95: null }, ...zones] : [requested];
}

/** @param {Sample[]} samples @param {boolean} isHttp @returns {Measures} */
function measuresOf(samples, isHttp) {
  /** @param {string} figure @param {string} [codeClass] */
  const sum = (figure, codeClass) =>
    samples
      .filter(
        ({ metric }) => metric.figure === figure && (!codeClass || metric.envoy_response_code_class === codeClass),
      )
      .reduce((total, { value }) => total + Number(value[1]), 0);
  if (!isHttp)
    return {
      ...IDLE,
      Protocol: "tcp",
      Rate: sum("Rate"),
      Errors: sum("Errors"),
      Open: sum("Open"),
      Bytes: sum("Bytes"),
    };
  return {
    ...IDLE,
    Protocol: "http",
    Rate: sum("responses"),
    Errors: sum("responses", "5"),
    Rejected: sum("responses", "4"),
    Forbidden: sum("Forbidden"),
    P50: sum("P50") || null,
    P95: sum("P95") || null,
  };
}

/**
 * Reads `[prefix~][subset.]service.namespace.datacenter`. The name of a service may have a dot, too.
 * @param {string} target
 * @param {Map<string, string>} kinds The known services.
 */
function destinationOf(target, kinds) {
  const parts = target.replace(/^.*~/, "").split(".");
  const name = parts.slice(0, -2).join(".");
  return {
    Destination: kinds.has(name.toLowerCase()) ? name : name.slice(name.indexOf(".") + 1),
    DestinationDatacenter: parts[parts.length - 1],
  };
}
