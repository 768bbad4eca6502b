/** The calls between the services of all datacenters, with their rates, errors and latency. */

import { withSharedLanes } from "../lib/alike-sites.js";
import { bytes, count, milliseconds, number, rounded } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { reportOf, samplesFeed } from "../lib/prometheus.js";
import { link, linkWith, parameter } from "../lib/route.js";
import { PEER, ServiceGraph } from "../lib/service-graph.js";
import { searchBox, searched, sitePicker, switcher } from "../parts/controls.js";
import { status } from "../parts/icons.js";
import { anchor, card, figures, folded, heading, note, notice, prose, rawError, remedy } from "../parts/layout.js";
import { mayOpen } from "../parts/permissions.js";
import { agentFeed, CATALOG_READ, servicesFeed } from "../parts/reads.js";
import { answered, empty, gapNotices } from "../parts/states.js";
import { table } from "../parts/table.js";
import { localReplies } from "./edge.js";
import { drawing, percent, stateOf, testLink } from "./traffic-graph.js";
import { totalFigures } from "./traffic-totals.js";

/** @import {CallsReport, FederatedServices, Finding, ListedCall} from "../../types/api.js" */
/** @import {Edge, Measures, Picture, Sample, SampledTraffic, Vertex} from "../../types/page.js" */
/** @import {Feed} from "../lib/live.js" */
/** @import {Column} from "../parts/table.js" */
/** @typedef {SampledTraffic | Sample[]} Metrics The present from the agents, or the past from Prometheus. */

/** More edges cannot be read in one picture. The table has all of them. */
const DRAWN_MAX = 30;
/** With more datacenters, the lanes with faults come first, so that they fit the screen. */
const SORTED_BY_NAME_MAX = 5;
const CALLS_EVERY_MS = 10_000;
/** Older figures, such as those of an earlier visit, are not shown. */
const AGE_MAX_MS = 30_000;
const WORST_FIRST = ["bad", "warn", "good", "unknown"];
/** @type {[string, string][]} */
const PERIODS = [
  ["", "Now"],
  ["5m", "5 min"],
  ["1h", "1 hour"],
  ["1d", "1 day"],
];
const GUIDE = "The guide “Monitor and alert” (`docs/how-to/monitoring.md`) has all steps.";

/** @type {{inputs: unknown[], calls: ListedCall[], graph: ServiceGraph} | undefined} It is kept until an input changes. */
let latest;

export function traffic() {
  const focus = parameter("service");
  const hasHistory = agentFeed().value?.HasPrometheus;
  const [period] = PERIODS.find(([value]) => hasHistory && value === parameter("period")) ?? PERIODS[0];
  /** @type {Feed<Metrics>} The agents read their proxies only while this is polled. */
  const metrics = period ? samplesFeed(period) : poll("internal/mesh/traffic");
  /** @type {Feed<CallsReport>} */
  const calls = poll("internal/federation/calls", {}, { everyMs: CALLS_EVERY_MS, retryMs: CALLS_EVERY_MS });
  const summary = focus
    ? anchor(linkWith({ service: "", reach: "" }), "← All traffic")
    : "The calls between services, in all datacenters. Choose a service to focus on it.";
  return [
    heading(focus ? `Traffic of ${focus}` : "Traffic", summary, [
      focus && anchor(link("services", { service: focus }), "Instances and intentions"),
      hasHistory && switcher("Average over", "period", PERIODS, period),
    ]),
    answered(servicesFeed(), CATALOG_READ, (list) => {
      const isCurrent = !metrics.error && Date.now() - metrics.answeredAtMs < AGE_MAX_MS;
      const graph = graphOf(list, calls.value?.Calls, isCurrent ? metrics.value : undefined);
      const advice = "Give a sidecar an upstream, and its calls appear here.";
      return [
        graph.edges.length > 0 && metricsNotice(graph, metrics.error, period !== ""),
        answered(calls, CATALOG_READ, ({ Gaps }) => [
          missingParts(distinctGaps([...(graph.report?.Gaps ?? []), ...Gaps])),
          !graph.edges.length && empty("calls", advice, CATALOG_READ),
        ]),
        graph.edges.length > 0 && (calls.value || calls.error) && content(graph, list),
        localReplies(graph.report, focus),
      ];
    }),
  ];
}

/**
 * The proxies without figures share one notice, because some kinds never have any.
 * @param {Finding[]} gaps
 */
function missingParts(gaps) {
  const ofProxies = gaps.filter(({ Cause }) => Cause.startsWith("traffic-"));
  const places = [...new Set(ofProxies.map(({ Datacenter }) => Datacenter))];
  const where = places.length > 3 ? count(places.length, "datacenter") : places.join(", ");
  const reasons = ofProxies.map((gap) => html`<p><b>${gap.Datacenter}:</b> ${gap.Reason}</p>${remedy(gap.Steps)}`);
  return [
    gapNotices(gaps.filter((gap) => !ofProxies.includes(gap))),
    places.length > 0 &&
      notice("unknown", `Some proxies in ${where} have no figures`, folded("Which, and why", reasons)),
  ];
}

/**
 * Returns each gap once. If a datacenter is unreachable, its other gaps are left out.
 * @param {Finding[]} gaps
 */
function distinctGaps(gaps) {
  // Calls by prepared queries that the token may not read have gaps of their own.
  const relevant = gaps.filter(({ Kind }) => Kind !== "query");
  return [...Map.groupBy(relevant, ({ Datacenter }) => Datacenter).values()].flatMap(
    (own) =>
      own.find(({ Cause }) => Cause === "unreachable") ?? [
        ...new Map(own.map((gap) => [JSON.stringify([gap.Reason, gap.Steps]), gap])).values(),
      ],
  );
}

/**
 * A datacenter that stops answering keeps the calls that this tab has last seen.
 * @param {FederatedServices} list
 * @param {ListedCall[] | undefined} reported
 * @param {Metrics | undefined} metrics
 */
function graphOf(list, reported, metrics) {
  const inputs = [list, reported, metrics];
  if (latest?.inputs.every((input, at) => input === inputs[at])) return latest.graph;
  const silent = new Set(
    list.Datacenters.filter(({ Status }) => ["unreachable", "offline"].includes(Status)).map(({ Name }) => Name),
  );
  for (const { Datacenter } of reported ?? []) silent.delete(Datacenter);
  const calls = [...(reported ?? []), ...(latest?.calls.filter(({ Datacenter }) => silent.has(Datacenter)) ?? [])];
  const report = Array.isArray(metrics) ? reportOf(metrics, list) : metrics;
  latest = { inputs, calls, graph: new ServiceGraph(list, calls, report) };
  latest.graph.edges.sort(byUrgency);
  return latest.graph;
}

/** @param {Edge} a @param {Edge} b */
function byState(a, b) {
  return WORST_FIRST.indexOf(stateOf(a)[0]) - WORST_FIRST.indexOf(stateOf(b)[0]);
}

/** @param {Edge} a @param {Edge} b */
function byUrgency(a, b) {
  return (
    byState(a, b) || (b.measures?.Rate ?? 0) - (a.measures?.Rate ?? 0) || Number(isProblem(b)) - Number(isProblem(a))
  );
}

/** @param {Edge} edge */
function isProblem(edge) {
  const hasFaultyEnd = [edge.from, edge.to].some(({ health }) => ["critical", "warning", "unknown"].includes(health));
  return hasFaultyEnd || ["bad", "warn"].includes(stateOf(edge)[0]);
}

/**
 * Says why figures are missing, and how to get them.
 * @param {ServiceGraph} graph
 * @param {Error | undefined} error
 * @param {boolean} isHistory
 */
function metricsNotice({ edges, report }, error, isHistory) {
  if (error) {
    const headline = isHistory ? "Prometheus cannot be queried" : "The traffic cannot be measured";
    return notice("warn", `${headline}, so you see only topology and health`, [
      isHistory && prose(GUIDE),
      rawError(error),
    ]);
  }
  if (!report) return notice("unknown", isHistory ? "Waiting for Prometheus" : "Measuring the traffic…");
  const explained = new Set(report.Gaps.map(({ Datacenter }) => Datacenter));
  const callers = new Set(edges.filter(({ isMeasured }) => !isMeasured).map(({ from }) => from));
  const missing = [...callers].filter(({ health, datacenter }) => health !== "unknown" && !explained.has(datacenter));
  if (!missing.length) return "";
  const [{ service, datacenter }, ...others] = missing;
  const more = others.length ? ` and ${count(others.length, "other caller")}` : "";
  const command = "proconsul mesh scrape-config";
  const What = `give Prometheus the configuration that this prints: \`${command}\``;
  const advice = isHistory
    ? remedy([{ Condition: "", What, Commands: [command] }])
    : prose("Only a running Envoy that `proconsul connect envoy` has started beside an agent is measured.");
  return notice("unknown", `There are no figures for ${service} in ${datacenter}${more}`, advice);
}

/**
 * Returns the edges that lead away from a service, or with the ends swapped those that lead to it.
 * @param {Edge[]} edges
 * @param {string} service
 * @param {"from" | "to"} near
 * @param {"from" | "to"} far
 */
function reached(edges, service, near, far) {
  const found = new Set(edges.filter((edge) => edge[near].service === service));
  if (parameter("reach")) {
    const next = Map.groupBy(edges, (edge) => edge[near]);
    for (const edge of found) for (const further of next.get(edge[far]) ?? []) found.add(further);
  }
  return found;
}

/**
 * Applies the focus and the filters. Failover targets without traffic appear only with a focus.
 * @param {Edge[]} all
 */
function chosenEdges(all) {
  const [focus, place, onlyProblems] = ["service", "in", "problems"].map(parameter);
  const near = focus && new Set([...reached(all, focus, "from", "to"), ...reached(all, focus, "to", "from")]);
  const edges = all
    .filter((edge) => (near ? near.has(edge) : !edge.isFailover || edge.role === "used" || edge.measures))
    .filter(({ from, to }) => !place || from.datacenter === place || to.datacenter === place)
    .filter((edge) => !onlyProblems || isProblem(edge));
  return searched(edges, ({ from, to }) => `${from.id} ${to.id}`);
}

/** @param {ServiceGraph} graph @param {FederatedServices} list */
function content(graph, list) {
  const edges = chosenEdges(graph.edges);
  const hasMetrics = graph.edges.some(({ isMeasured }) => isMeasured);
  const reach = switcher("Reach", "reach", [
    ["", "Neighbours"],
    ["all", "Whole chain"],
  ]);
  const legend = hasMetrics
    ? "Labels give requests per second and the 95th percentile of latency. Dashed lines have no measured traffic."
    : "Lines are the configured upstreams.";
  const hint = mayOpen("path-test") ? " A click on a line tests its path." : "";
  const whole = pictureOf(graph, edges, list);
  const isShared = whole.edges.length < edges.length;
  const sharing = isShared
    ? " Sites with the same services, calls and faults share a lane, with the sum of their rates."
    : "";
  const cut = `The graph has the ${DRAWN_MAX} worst and busiest of ${number(whole.edges.length)} lines.`;
  return html`
    ${hasMetrics && figures(totalFigures(edges))}
    <section class="card">
      <header class="filters">
        ${searchBox("Search services")}
        ${parameter("service") && reach}
        ${switcher("State", "problems", [
          ["", "All"],
          ["yes", "Problems"],
        ])}
        ${sitePicker("in", [["", "All datacenters"], ...list.Datacenters.map(({ Name }) => Name)])}
        <span class="muted" role="status">${count(edges.length, "call")}</span>
      </header>
      ${whole.edges.length > DRAWN_MAX && note(`${cut} Search or choose a service to see others. The table has all.`)}
      ${edges.length > 0 && drawing(mostUrgent(whole))}
      ${note(edges.length ? legend + sharing + hint : "No call matches.")}
    </section>
    ${edges.length > 0 && card("Calls", callTable(edges, hasMetrics))}`;
}

/**
 * Returns all these calls, the datacenters that do not respond, and their services. Alike sites are merged.
 * @param {ServiceGraph} graph
 * @param {Edge[]} edges
 * @param {FederatedServices} list
 */
function pictureOf(graph, edges, { Datacenters }) {
  const ends = edges.flatMap(({ from, to }) => [from, to]);
  const isShown = (/** @type {string} */ datacenter) => ["", datacenter].includes(parameter("in"));
  const unknown = [...new Set(ends.map(({ service }) => service))]
    .flatMap((service) => graph.placesOf(service))
    .filter(({ health, datacenter }) => health === "unknown" && isShown(datacenter));
  const vertices = [...new Set([...ends, ...unknown])];
  const here = agentFeed().value?.Datacenter;
  const names = [...new Set(vertices.map(({ datacenter }) => datacenter))];
  const rank = (/** @type {string} */ name) => Number(name.endsWith(PEER)) - Number(name === here);
  names.sort((a, b) => rank(a) - rank(b) || a.localeCompare(b));
  const lanes = new Map(names.map((name) => [name, ""]));
  for (const { Name, Status } of Datacenters) {
    if (Status !== "ok" && (lanes.has(Name) || (isShown(Name) && Status !== "offline"))) lanes.set(Name, Status);
  }
  const merged = withSharedLanes({ vertices, edges, lanes }, faultOf, (name) => rank(name) !== 0);
  if (lanes.size <= SORTED_BY_NAME_MAX) return merged;
  const faulty = new Set(merged.edges.filter(isProblem).map(({ from }) => from.datacenter));
  /** @param {[string, string]} lane */
  const urgency = ([name, remark]) => (remark === "offline" ? 3 : remark ? 1 : faulty.has(name) ? 0 : 2);
  const sorted = [...merged.lanes].sort((a, b) => rank(a[0]) - rank(b[0]) || urgency(a) - urgency(b));
  return { ...merged, lanes: new Map(sorted) };
}

/**
 * Returns what distinguishes a call from a healthy one. Idle calls are alike, or lanes would split all the time.
 * @param {Edge} edge
 */
function faultOf(edge) {
  const [tone] = stateOf(edge);
  return JSON.stringify([["bad", "warn"].includes(tone) && tone, edge.isDenied, edge.isFailover, edge.role]);
}

/**
 * Returns the part of a picture that can be read.
 * @param {Picture} picture
 * @returns {Picture}
 */
function mostUrgent(picture) {
  const edges = picture.edges.toSorted(byUrgency).slice(0, DRAWN_MAX);
  edges.sort((a, b) => a.id.localeCompare(b.id)); // The layout must not change with the rates.
  const ends = new Set(edges.flatMap(({ from, to }) => [from, to]));
  const services = new Set([...ends].map(({ service }) => service));
  const vertices = picture.vertices
    .filter((vertex) => ends.has(vertex) || (vertex.health === "unknown" && services.has(vertex.service)))
    .sort((a, b) => a.id.localeCompare(b.id));
  const used = new Set(vertices.map(({ datacenter }) => datacenter));
  const lanes = new Map([...picture.lanes].filter(([name, remark]) => remark || used.has(name)));
  return { vertices, edges, lanes };
}

/** @param {Edge[]} edges @param {boolean} hasMetrics */
function callTable(edges, hasMetrics) {
  const end = (/** @type {Vertex} */ { service, datacenter }) =>
    html`${anchor(linkWith({ service, q: "" }), service)} <span class="chip">${datacenter}</span>`;
  /** @param {string} name @param {string} width @param {(measures: Measures) => string | false} text */
  const column = (name, width, text) =>
    /** @type {Column<Edge>} */ ({
      name,
      width,
      kind: "wide",
      cell: (edge) => (edge.measures && text(edge.measures)) || "–",
    });
  const measured = [
    column("Rate", "11%", ({ Rate, Protocol }) => `${rounded(Rate)} ${Protocol === "tcp" ? "conn" : "req"}/s`),
    column("Errors", "7%", ({ Errors, Rate }) => percent(Errors, Rate)),
    column("4xx", "7%", ({ Protocol, Rejected, Rate }) => Protocol !== "tcp" && percent(Rejected, Rate)),
    column("p50", "8%", ({ P50 }) => P50 !== null && milliseconds(P50)),
    column("p95", "8%", ({ P95 }) => P95 !== null && milliseconds(P95)),
    column(
      "TCP",
      "13%",
      ({ Protocol, Open, Bytes }) => Protocol === "tcp" && `${number(Open)} open, ${bytes(Bytes)}/s`,
    ),
  ];
  const state = (/** @type {Edge} */ edge) =>
    html`<a class="verdict" href=${testLink(edge)} title=${testLink(edge) && "Test this path"}>${status(...stateOf(edge))}</a>`;
  // Rows must not change places whenever their rates do.
  const rows = edges.toSorted((a, b) => byState(a, b) || a.id.localeCompare(b.id));
  return table("Calls", rows, [
    { name: "From", cell: ({ from }) => end(from) },
    { name: "To", cell: ({ to }) => end(to) },
    { name: "State", width: hasMetrics ? "150px" : "33%", cell: state },
    ...(hasMetrics ? measured : []),
  ]);
}
