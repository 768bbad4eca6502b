/** The drawing of the traffic screen, and the texts and states of its edges. */

import { bytes, milliseconds, rounded, shortened, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { LABEL, layOut, NODE } from "../lib/layered-layout.js";
import { link, linkWith, parameter } from "../lib/route.js";
import { PATHS, toneOf } from "../parts/icons.js";
import { mayOpen } from "../parts/permissions.js";

/** @import {Edge, Picture, Vertex} from "../../types/page.js" */
/** @import {Box} from "../lib/layered-layout.js" */
/** @import {Tone} from "../parts/icons.js" */

/** The shares of failed calls from which an edge is degraded or failing, and of 4xx from which it is degraded. */
export const SHARES = { degraded: 0.001, failing: 0.05, rejected: 0.2 };
/** A wider graph scrolls, so that its text stays legible. */
const SCALE_MIN = 0.78;
const TIP_PX = 8;
const COMPACT = new Intl.NumberFormat("en", { notation: "compact" });

/** @param {number} part @param {number} whole */
export function percent(part, whole) {
  const share = part > 0 ? Math.min(1, part / whole) : 0;
  return share > 0 && share < 0.001 ? "<0.1%" : `${rounded(Math.round(1000 * share) / 10)}%`;
}

/** @param {number} errors @param {number} rate @returns {Tone} */
export function errorTone(errors, rate) {
  if (errors / rate >= SHARES.failing) return "bad";
  return errors / rate >= SHARES.degraded ? "warn" : "good";
}

/**
 * Returns the requests per second that intentions deny. The servers say whether they allow all requests, none, or
 * some. In the last case the caller sees only the status 403, so the application's own 403 counts too.
 * @param {Edge} edge
 */
export function deniedRate({ measures, isDenied, isAllowed }) {
  return (isDenied ? measures?.Rejected : isAllowed ? 0 : measures?.Forbidden) ?? 0;
}

/**
 * Returns the state of a call. Measurements come before what the catalog predicts.
 * @param {Edge} edge
 * @returns {[Tone, string]}
 */
export function stateOf(edge) {
  const { measures, from, to, role } = edge;
  if (from.health === "unknown") return ["unknown", "Unknown"];
  if (edge.isDenied) return ["bad", "Denied"];
  if (measures) {
    const { Errors, Rejected, Rate } = measures;
    const denied = deniedRate(edge);
    const tone = errorTone(Errors + denied, Rate);
    if (tone !== "good")
      return [tone, denied > Errors ? `${percent(denied, Rate)} denied` : `${percent(Errors, Rate)} errors`];
    if (Rejected / Rate >= SHARES.rejected) return ["warn", `${percent(Rejected, Rate)} 4xx`];
    return edge.isFailover ? ["warn", "Failover"] : ["good", "Healthy"];
  }
  if (to.health === "unknown") return ["unknown", "Unknown"];
  if (role === "stranded") return ["bad", "Nowhere to go"];
  if (role !== "used") return ["unknown", title(role)];
  if (edge.isFailover) return ["warn", "Failover"];
  return ["unknown", edge.isMeasured ? "Idle" : "Configured"];
}

/** @param {Edge} edge */
export function testLink(edge) {
  const { from, upstream } = edge.example ?? edge;
  if (!mayOpen("path-test")) return undefined;
  return link("path-test", { from: `service:${from.service}@${from.datacenter}`, to: `service:${upstream}` });
}

/** @param {Picture} picture */
export function drawing({ vertices, edges, lanes }) {
  const available = document.querySelector("main > div")?.clientWidth ?? 0;
  const layout = layOut(vertices, edges, [...lanes.keys()], available);
  const rateMax = Math.max(...edges.map(({ measures }) => measures?.Rate ?? 0)) || 1;
  return html`
    <div class="graph-frame canvas">
      <svg class="map graph" viewBox="0 0 ${layout.width} ${layout.height}" role="group"
        style="min-width: ${SCALE_MIN * layout.width}px" aria-label="Graph of the calls in the table below">
        ${layout.lanes.map(
          ({ name, y, height }) => html`
          <g class=${lanes.get(name) ? "swimlane silent" : "swimlane"}>
            <rect x="12" y=${y} width=${layout.width - 24} height=${height} rx="10" />
            <text x="28" y=${y + 24}>${name}<tspan class="caption" dx="10">${lanes.get(name)}</tspan></text>
          </g>`,
        )}
        ${edges.map((edge, at) => arrow(edge, layout.routes[at], rateMax))}
        ${vertices.map((vertex, at) => node(vertex, layout.nodes[at]))}
      </svg>
    </div>`;
}

/** @param {Vertex} vertex @param {Box} box */
function node({ id, service, datacenter, health, summary }, { x, y }) {
  const isLong = service.length > 13;
  const name = service.length > 18 ? `${shortened(service, 10)}${service.slice(-8)}` : service;
  return html`
    <a key=${id} class="site ${toneOf(health)}" href=${linkWith({ service, q: "" })}
      aria-current=${service === parameter("service")} aria-label="${service} in ${datacenter}: ${summary}"
      transform="translate(${x - NODE.width / 2} ${y - NODE.height / 2})">
      <title>${service}</title>
      <rect width=${NODE.width} height=${NODE.height} rx="9" />
      <text class=${isLong ? "name small" : "name"} x="11" y="20">${name}</text>
      <path class="icon" d=${PATHS[toneOf(health)]} transform="translate(10 27) scale(0.85)" />
      <text class="caption" x="28" y="38">${summary}</text>
    </a>`;
}

/**
 * Returns the one or two lines on an edge.
 * @param {Edge} edge
 */
function labelOf(edge) {
  const [tone, state] = stateOf(edge);
  if (!edge.measures) return [state];
  const { Protocol, Rate, Open, Bytes, P95 } = edge.measures;
  const amount = Rate > 0 && Rate < 0.01 ? "<0.01" : COMPACT.format(Rate);
  const connections = Rate ? `${amount} conn/s` : `${Open} open`;
  if (Protocol === "tcp") return [connections, tone === "good" ? `${bytes(Bytes)}/s` : state];
  const figures = P95 === null ? `${amount}/s` : `${amount}/s · ${milliseconds(P95)}`;
  return tone === "good" ? [figures] : [figures, state];
}

/** @param {Edge} edge @param {Box[]} route @param {number} rateMax */
function arrow(edge, route, rateMax) {
  const { from, to, measures } = edge;
  const [label, lines] = [route[1], labelOf(edge)];
  const height = lines.length > 1 ? LABEL.height : 22;
  const { line, tip } = outline(route);
  const name = `${from.service} in ${from.datacenter} to ${to.service} in ${to.datacenter}: ${lines.join(", ")}`;
  return html`
    <a key=${edge.id} class="call ${stateOf(edge)[0]} ${measures ? "active" : "quiet"}" href=${testLink(edge)}
      role=${!testLink(edge) && "img"} aria-label=${name} tabindex="-1">
      <title>${name}</title>
      <path class="line" d=${line} stroke-width=${1.25 + 2.5 * Math.sqrt((measures?.Rate ?? 0) / rateMax)} />
      <path class="tip" d=${tip} />
      ${
        (lines[0] !== "Configured" || from === to) &&
        html`
        <g transform="translate(${label.x} ${label.y - height / 2})">
          <rect x=${-LABEL.width / 2} width=${LABEL.width} height=${height} rx="11" />
          ${lines.map((text, at) => html`<text y=${15 + 14 * at}>${text}</text>`)}
        </g>`
      }
    </a>`;
}

/**
 * Returns the paths of a line and its tip. The line bends only between columns, where there are no boxes.
 * @param {Box[]} route
 */
function outline(route) {
  let [line, tip] = ["", ""];
  for (const [at, to] of route.slice(1).entries()) {
    const from = route[at];
    const side = Math.sign(to.x - from.x);
    const isLast = at === route.length - 2;
    const [start, end] = [from.x + (side * from.width) / 2, to.x - side * (to.width / 2 + (isLast ? TIP_PX : 0))];
    // Lines from above and below arrive apart, so that their tips do not hide each other.
    const y = to.y + (isLast ? 15 * Math.tanh((from.y - to.y) / 70) : 0);
    const middle = (start + end) / 2;
    line += `${at ? "L" : "M"}${start} ${from.y}C${middle} ${from.y} ${middle} ${y} ${end} ${y}`;
    tip = `M${end} ${y - 5}l${side * TIP_PX} 5l${-side * TIP_PX} 5z`;
  }
  return { line, tip };
}
