/** The map: datacenters on an ellipse or around their hub, with an arrow for each direction of their links. */

import { duration, milliseconds, shortened, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/route.js";
import { PATHS, toneOf } from "../parts/icons.js";
import { peerBands, peersOf } from "./federation-peers.js";

/** @import {Link, MatrixDatacenter, MatrixGateway, MatrixReport, MatrixServer} from "../../types/api.js" */
/** @typedef {{x: number, y: number}} Point */
/** @typedef {{size: Point, box: Point, isDetailed: boolean, hasLabels: boolean}} Layout */

/** With more datacenters, the map has only their names, the arrows of the chosen one, and those that fail. */
const DETAILED_MAX = 5;
const MARKS_MAX = 7;
const PHONE_PX = 760;

/** @param {MatrixReport} matrix @param {string} chosen */
export function federationMap(matrix, chosen) {
  const total = matrix.Datacenters.length;
  const layout = layoutFor(total);
  const names = matrix.Datacenters.map(({ Name }) => Name);
  const { Relays = [], Spokes = [] } = matrix;
  const others = names.filter((name) => !Spokes.includes(name));
  const isStar = total > 3 && others.length === 1;
  const places = onEllipse(isStar ? total - 1 : total, layout);
  if (isStar) places.splice(names.indexOf(others[0]), 0, { x: layout.size.x / 2, y: layout.size.y / 2 });
  // From four datacenters on, the arrows of a ring cross in the middle.
  const labelShare = total > 3 && !isStar ? 0.27 : 0.5;
  const placeOf = (/** @type {string} */ name) => places[names.indexOf(name)];
  const shown = matrix.Links.filter(
    (route) =>
      total <= DETAILED_MAX ||
      isStar ||
      [route.From, route.To].includes(chosen) ||
      route.State === "fails" ||
      isDetour(route),
  );
  const links = shown.filter(
    ({ From, To }) =>
      [From, To].some((name) => Relays.includes(name)) || [From, To].every((name) => others.includes(name)),
  );
  const detours = shown.filter(isDetour).map(({ From, Via = "", To }) => [From, Via, To].map(placeOf).filter(Boolean));
  const peers = peerBands(peersOf(matrix), layout.size, placeOf);
  return html`
    <svg class="map" viewBox="0 ${-peers.above} ${layout.size.x} ${peers.above + layout.size.y + peers.below}"
      role="group" aria-label="Map of the federation">
      ${peers.drawing}
      ${detours.map((stops) => html`<path class="detour" d="M${stops.map(({ x, y }) => `${x} ${y}`).join("L")}" />`)}
      ${links.map((route) => arrow(route, placeOf(route.From), placeOf(route.To), layout, labelShare))}
      ${matrix.Datacenters.map(
        (datacenter, at) => html`
        <a href=${link("federation", { dc: datacenter.Name })} class="site ${toneOf(datacenter.State)}"
          aria-label="${datacenter.Name}: ${datacenter.State}" aria-current=${datacenter.Name === chosen}
          transform="translate(${places[at].x - layout.box.x / 2} ${places[at].y - layout.box.y / 2})">
          <rect width=${layout.box.x} height=${layout.box.y} rx="9" />
          ${mark(datacenter.State, 12, 10)}
          <text class="name" x="35" y="23">${shortened(datacenter.Name, layout.isDetailed && !roles(matrix, datacenter).includes(",") ? 14 : 10)}</text>
          ${layout.isDetailed && details(datacenter, roles(matrix, datacenter))}
        </a>`,
      )}
    </svg>`;
}

/** @param {Link} route */
function isDetour({ State, Problem }) {
  return State === "degraded" && Problem?.Cause === "detour";
}

/** @param {MatrixReport} matrix @param {MatrixDatacenter} datacenter */
export function roles({ PrimaryDatacenter, Relays, Spokes, Branches }, { Name }) {
  const all = [
    Name === PrimaryDatacenter && "primary",
    Relays?.includes(Name) && "relay",
    Branches?.includes(Name) ? "branch" : Spokes?.includes(Name) && "spoke",
  ];
  return all.filter(Boolean).join(", ");
}

/**
 * Returns the round-trip time with the relay in use, or the part that fails.
 * @param {Link} route
 */
export function linkText({ State, RoundTripMS, Problem, Via }) {
  if (State === "fails") return Problem?.Hop ? `${title(Problem.Part || Problem.Hop)} fails` : "Fails";
  return State === "unknown" || RoundTripMS === null
    ? title(State)
    : milliseconds(RoundTripMS) + (Via ? ` via ${shortened(Via, 12)}` : "");
}

/** @param {number} total @returns {Layout} */
function layoutFor(total) {
  const isPhone = innerWidth <= PHONE_PX;
  const isDetailed = total <= DETAILED_MAX && !isPhone;
  const width = isPhone && total <= DETAILED_MAX ? 420 : 780;
  let height = total === 3 ? 410 : 580;
  if (isPhone && total <= DETAILED_MAX) height = 240;
  if (total <= 2) height = 220;
  return {
    size: { x: width, y: height },
    box: isDetailed ? { x: 216, y: 118 } : { x: 124, y: 36 },
    isDetailed,
    hasLabels: total <= (isPhone ? 2 : 4),
  };
}

/**
 * Returns the centres of the boxes, stretched to fill the map.
 * @param {number} total
 * @param {Layout} layout
 */
function onEllipse(total, { size, box }) {
  const first = -Math.PI / 2 - (total <= 4 && total % 2 === 0 ? Math.PI / total : 0);
  const angles = Array.from({ length: total }, (_, at) => first + (2 * Math.PI * at) / total);
  const xs = stretched(angles.map(Math.cos), size.x, box.x / 2 + 24);
  const ys = stretched(angles.map(Math.sin), size.y, box.y / 2 + 24);
  return xs.map((x, at) => ({ x, y: ys[at] }));
}

/** @param {number[]} values @param {number} length @param {number} margin */
function stretched(values, length, margin) {
  const least = Math.min(...values);
  const range = Math.max(...values) - least;
  return values.map((value) =>
    range < 0.01 ? length / 2 : margin + ((value - least) / range) * (length - 2 * margin),
  );
}

/** @param {MatrixDatacenter} datacenter @param {string} caption */
function details({ View, LastSeenSeconds, Leader, Servers, Gateways }, caption) {
  const isSilent = ["unreachable", "pending", "denied", "offline"].includes(View);
  const age = LastSeenSeconds === null ? "unknown" : `${duration(LastSeenSeconds)} ago`;
  return html`
    <text class="caption" x="203" y="22" text-anchor="end">${caption}</text>
    <path class="rule" d="M1 36H215" />
    <text class="caption" x="13" y="58">${isSilent ? "Last seen" : "Leader"}</text>
    <text x="80" y="58">${isSilent ? age : shortened(Leader || (View === "limited" ? "unknown" : "none"), 19)}</text>
    ${memberRow("Servers", Servers, 81)}
    ${memberRow("Gateways", Gateways, 104)}`;
}

/** @param {string} label @param {(MatrixServer | MatrixGateway)[]} members @param {number} y */
function memberRow(label, members, y) {
  const working = members.filter(({ State }) => State === "works").length;
  const marks = members.map(
    (member, at) => html`
    <g><title>${member.Node}: ${member.State}</title>${mark(member.State, 79 + 18 * at, y - 12)}</g>`,
  );
  const summary = members.length ? `${working} of ${members.length} work` : "none";
  return html`
    <text class="caption" x="13" y=${y}>${label}</text>
    ${members.length && members.length <= MARKS_MAX ? marks : html`<text x="80" y=${y}>${summary}</text>`}`;
}

/** @param {string} state @param {number} x @param {number} y */
function mark(state, x, y) {
  return html`<path class="icon ${toneOf(state)}" d=${PATHS[toneOf(state)]} transform="translate(${x} ${y})" />`;
}

/**
 * @param {Link} route
 * @param {Point} from
 * @param {Point} to
 * @param {Layout} layout
 * @param {number} share The position of the label along the arrow.
 */
function arrow(route, from, to, { box, hasLabels }, share) {
  const angle = Math.atan2(to.y - from.y, to.x - from.x);
  // Both directions bend to their left. Steep arrows bend more, because labels are wider than high.
  const bend = hasLabels ? 28 + (route.Via ? 84 : 34) * Math.abs(Math.sin(angle)) : 16;
  const middle = between(from, to, 0.5);
  const control = { x: middle.x + bend * Math.sin(angle), y: middle.y - bend * Math.cos(angle) };
  const [start, end] = [edge(from, control, box), edge(to, control, box)];
  const degrees = (Math.atan2(end.y - control.y, end.x - control.x) * 180) / Math.PI;
  const labelAt = between(between(start, control, share), between(control, end, share), share);
  return html`
    <a class="route ${toneOf(route.State)}${isDetour(route) ? " broken" : ""}" href=${link("path-test", { from: route.From, to: route.To })}
      aria-label="${route.From} to ${route.To}: ${isDetour(route) ? `detour via ${route.Via}` : route.State}">
      <path class="line" d="M${start.x} ${start.y}Q${control.x} ${control.y} ${end.x} ${end.y}" />
      <path class="tip" d="M2 0l-9 4v-8z" transform="translate(${end.x} ${end.y}) rotate(${degrees})" />
      ${hasLabels && arrowLabel(route, labelAt)}
    </a>`;
}

/** @param {Link} route @param {Point} centre */
function arrowLabel(route, centre) {
  const text = linkText(route);
  const width = Math.max(72, 36 + 6.8 * text.length);
  return html`
    <g transform="translate(${centre.x - width / 2} ${centre.y - 12})">
      <rect width=${width} height="24" rx="12" />
      ${mark(route.State, 6, 4)}
      <text x=${width / 2 + 8} y="16" text-anchor="middle">${text}</text>
    </g>`;
}

/**
 * Returns the point just outside a box in the direction of `aim`.
 * @param {Point} centre
 * @param {Point} aim
 * @param {Point} box
 */
function edge(centre, aim, box) {
  const shareX = (box.x / 2 + 6) / Math.abs(aim.x - centre.x);
  const shareY = (box.y / 2 + 6) / Math.abs(aim.y - centre.y);
  return between(centre, aim, Math.min(shareX, shareY));
}

/** @param {Point} from @param {Point} to @param {number} share */
function between(from, to, share) {
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}
