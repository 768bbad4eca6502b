/**
 * Asks Prometheus what the callers' Envoys have counted, through the agent's metrics proxy.
 *
 * Envoy counts responses for the target that was asked for. If that target can fail over, Envoy counts them again
 * by zone, and the agent makes each failover target a zone (mesh/envoy/upstreams.py).
 */

import { poll } from "./live.js";

/** @import {Sample} from "../../types/traffic.js" */
/** @import {Feed} from "./live.js" */

const EVERY_MS = 10_000;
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
  const series = (/** @type {string} */ name) => `envoy_cluster_${name}{consul_destination_target!=""}`;
  const rate = (/** @type {string} */ name) => `rate(${series(name)}[${period}])`;
  /** @param {string} expression @param {string[]} more */
  const sum = (expression, ...more) => `sum by(${[...LABELS, ...more]})(${expression})`;
  const withZones = (/** @type {string} */ name) => `${rate(name)} or ${rate(`zone_${name}`)}`;
  const buckets = sum(withZones("upstream_rq_time_bucket"), "le");
  const unserved = rate("upstream_cx_none_healthy");
  return Object.entries({
    responses: sum(withZones("upstream_rq_xx"), "envoy_response_code_class"),
    p50: `histogram_quantile(0.5,${buckets})>=0`,
    p95: `histogram_quantile(0.95,${buckets})>=0`,
    rate: sum(`${rate("upstream_cx_total")}+${unserved}`),
    errors: `${sum(`${rate("upstream_cx_connect_fail")}+${unserved}`)}>0`,
    // A single scrape has gauges but no rates, and HTTP would pass for TCP.
    open: `${sum(`${series("upstream_cx_active")} and ${unserved}`)}>0`,
    bytes: `${sum(`${rate("upstream_cx_rx_bytes_total")}+${rate("upstream_cx_tx_bytes_total")}`)}>0`,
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
