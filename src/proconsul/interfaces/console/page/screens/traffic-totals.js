/** The row of totals above the graph of the traffic screen. */

import { bytes, milliseconds, number, rounded } from "../lib/format.js";
import { html } from "../lib/html.js";
import { RATE_MIN } from "../lib/prometheus.js";
import { deniedRate, errorTone, percent, SHARES } from "./traffic-graph.js";

/** @import {Edge} from "../../types/page.js" */
/** @import {Figure} from "../parts/layout.js" */

/** @param {Edge[]} edges @returns {Figure[]} */
export function totalFigures(edges) {
  const http = edges.filter(({ measures }) => measures && measures.Protocol !== "tcp");
  const tcp = edges.filter(({ measures }) => measures?.Protocol === "tcp");
  const denied = edges.filter(({ isDenied }) => isDenied).length;
  const isOnlyTcp = tcp.length > 0 && !sum(http, "Rate");
  const all = isOnlyTcp
    ? [...connectionFigures(tcp), ...dataFigures(tcp)]
    : [...requestFigures(http), ...(tcp.length ? connectionFigures(tcp) : [])];
  if (denied) all.unshift(["Denied calls", html`${number(denied)}<small>of ${number(edges.length)}</small>`, "bad"]);
  return all;
}

/** @param {Edge[]} edges @param {"Rate" | "Errors" | "Rejected" | "Open" | "Bytes"} figure */
function sum(edges, figure) {
  return edges.reduce((total, { measures }) => total + (measures?.[figure] ?? 0), 0);
}

/**
 * A denied request is a failure. Other 4xx are shown beside the failures.
 * @param {Edge[]} http
 * @returns {Figure[]}
 */
function requestFigures(http) {
  const rate = sum(http, "Rate");
  const denied = http.reduce((total, edge) => total + deniedRate(edge), 0);
  const remote = http.filter(({ from, to }) => from.datacenter !== to.datacenter);
  const slowest = Math.max(0, ...http.map(({ measures }) => measures?.P95 ?? 0));
  return [
    ["Requests", html`${rounded(rate)}<small>per second</small>`],
    failures("Failed requests", http, sum(http, "Errors") + denied, sum(http, "Rejected") - denied),
    ["Highest latency", slowest ? html`${milliseconds(slowest)}<small>p95</small>` : "–"],
    ["Between datacenters", rate ? html`${percent(sum(remote, "Rate"), rate)}<small>of requests</small>` : "–"],
  ];
}

/** @param {Edge[]} tcp @returns {Figure[]} */
function connectionFigures(tcp) {
  return [
    ["TCP connections", html`${rounded(sum(tcp, "Rate"))}<small>per second</small>`],
    failures("Failed connections", tcp, sum(tcp, "Errors")),
  ];
}

/** @param {Edge[]} tcp @returns {Figure[]} */
function dataFigures(tcp) {
  return [
    ["Open connections", number(sum(tcp, "Open"))],
    ["Data", html`${bytes(sum(tcp, "Bytes"))}<small>per second</small>`],
    ["Requests and latency", html`<small>need <code>-protocol http</code></small>`],
  ];
}

/**
 * The share is never green beside a denied call, since Prometheus does not count denied connections as failed.
 * @param {string} label
 * @param {Edge[]} edges
 * @param {number} failed Per second.
 * @param {number} rejected The responses with 4xx per second that do not count as failed.
 * @returns {Figure}
 */
function failures(label, edges, failed, rejected = 0) {
  const rate = sum(edges, "Rate");
  if (!rate) return [label, "–"];
  const tone = errorTone(failed, rate);
  const isDoubtful = edges.some(({ isDenied }) => isDenied) || rejected / rate >= SHARES.rejected;
  const others = rejected > RATE_MIN && html`<small>and ${percent(rejected, rate)} 4xx</small>`;
  return [label, [percent(failed, rate), others], tone === "good" && isDoubtful ? "warn" : tone];
}
