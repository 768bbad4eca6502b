/** A large federation: a map that groups the datacenters by their state, and a list of them with their links. */

import { count, duration } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, linkWith, parameter } from "../lib/route.js";
import { searchBox, searched, switcher } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor } from "../parts/layout.js";
import { table } from "../parts/table.js";
import { linkText, roles } from "./federation-map.js";
import { peersOf } from "./federation-peers.js";
import { headline } from "./findings.js";

/** @import {Link, MatrixDatacenter, MatrixReport} from "../../types/api.js" */
/** @import {Column} from "../parts/table.js" */

/** The worst state comes first. */
const STATES = { fails: "Failing", degraded: "Degraded", unknown: "Unknown", offline: "Offline", works: "Healthy" };
/** A larger group has squares instead of names. */
const NAMED_MAX = 24;

/** @param {MatrixReport} matrix @param {string} chosen */
export function siteMap(matrix, chosen) {
  const hubs = matrix.Datacenters.filter(
    ({ Name }) => Name === matrix.PrimaryDatacenter || matrix.Relays?.includes(Name),
  );
  const others = matrix.Datacenters.filter((datacenter) => !hubs.includes(datacenter));
  const peers = peersOf(matrix).map(
    ({ Name, Datacenter, State }) => html`
    <a class="site-tile ${toneOf(State)}" href=${link("peers", { dc: Datacenter, peer: Name })}>${marked(State, Name)}</a>`,
  );
  return html`
    <div class="site-map" role="group" aria-label="Map of the federation">
      <div class="hubs">${hubs.map((hub) => tile(hub, chosen, roles(matrix, hub)))}</div>
      ${byState(others).map(
        ({ state, label, sites }) => html`
        <div key=${state} class="site-group">
          <b>${status(toneOf(state), `${sites.length} ${label.toLowerCase()}`)}</b>
          <div>${sites.map((site) => (sites.length > NAMED_MAX ? square(site, chosen) : tile(site, chosen)))}</div>
        </div>`,
      )}
      ${peers.length > 0 && html`<div class="site-group"><b>${count(peers.length, "peer")}</b><div>${peers}</div></div>`}
    </div>`;
}

/** @param {MatrixDatacenter[]} all */
function byState(all) {
  return Object.entries(STATES)
    .map(([state, label]) => ({ state, label, sites: all.filter(({ State }) => State === state) }))
    .filter(({ sites }) => sites.length);
}

/** @param {MatrixDatacenter} datacenter @param {string} chosen */
function tile({ Name, State }, chosen, caption = "") {
  return html`
    <a key=${Name} class="site-tile ${toneOf(State)}" href=${link("federation", { dc: Name })} aria-current=${Name === chosen}>
      ${marked(State, Name)}${caption && html`<small class="muted">${caption}</small>`}
    </a>`;
}

/**
 * The Tab key skips the squares, since the list has the same links.
 * @param {MatrixDatacenter} datacenter
 * @param {string} chosen
 */
function square({ Name, State }, chosen) {
  return html`
    <a key=${Name} class="site-square ${toneOf(State)}" href=${link("federation", { dc: Name })} tabindex="-1"
      title=${Name} aria-label="${Name}: ${State}" aria-current=${Name === chosen} />`;
}

/**
 * Lists the datacenters, the worst first, with their links from and to one that is no spoke. Those without
 * a problem appear only on request, or in a search.
 * @param {MatrixReport} matrix
 * @param {string} chosen
 */
export function siteList(matrix, chosen) {
  const hub = matrix.Spokes?.includes(chosen) ? (matrix.Relays?.[0] ?? chosen) : chosen;
  const inward = new Map(matrix.Links.filter(({ To }) => To === hub).map((route) => [route.From, route]));
  const outward = new Map(matrix.Links.filter(({ From }) => From === hub).map((route) => [route.To, route]));
  const groups = byState(
    searched(matrix.Datacenters, (site) => `${site.Name} ${kindOf(matrix, site)} ${site.Problem?.Cause ?? ""}`),
  );
  const hasBadLink = (/** @type {MatrixDatacenter} */ { Name }) =>
    Number([inward, outward].some((links) => links.get(Name)?.Problem));
  const needsAttention = (/** @type {MatrixDatacenter} */ site) =>
    site.State !== "offline" && (site.State !== "works" || hasBadLink(site) > 0);
  const wanted = parameter("state");
  const rows = groups
    .filter(({ state }) => ["", "all", state].includes(wanted))
    .flatMap(({ sites }) => sites.sort((a, b) => hasBadLink(b) - hasBadLink(a)))
    .filter((site) => wanted || parameter("q") || needsAttention(site));
  const hidden = matrix.Datacenters.length - rows.length;
  /** @type {[string, string][]} */
  const states = groups.map(({ state, label, sites }) => [state, `${label} ${sites.length}`]);
  /** @type {Column<MatrixDatacenter>[]} */
  const columns = [
    { name: "Datacenter", cell: ({ Name, State }) => marked(State, anchor(linkWith({ dc: Name }), Name)) },
    { name: "State", width: "min(290px, 55vw)", cell: stateText },
    {
      name: "Kind",
      kind: "wide",
      width: "25%",
      cell: (site) => html`<span class="muted">${kindOf(matrix, site)}</span>`,
    },
    { name: `From ${hub}`, kind: "wide", cell: ({ Name }) => linkCell(outward.get(Name)) },
    { name: `To ${hub}`, kind: "wide", cell: ({ Name }) => linkCell(inward.get(Name)) },
  ];
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, kinds and causes")}
        ${switcher("State", "state", [["", parameter("q") ? "Matches" : "Problems"], ...states, ["all", "All"]])}
        <span class="muted" role="status">${count(rows.length, "datacenter")}</span>
      </header>
      ${rows.length > 0 && table("Datacenters", rows, columns)}
      ${!wanted && !parameter("q") && hidden > 0 && html`<p class="padded">${anchor(linkWith({ state: "all" }), `Show ${count(hidden, "datacenter")} without a problem`)}</p>`}
    </section>`;
}

/** @param {MatrixReport} matrix @param {MatrixDatacenter} site */
function kindOf(matrix, site) {
  const kinds = [
    roles(matrix, site),
    matrix.OutboundOnly?.includes(site.Name) && "outbound-only",
    matrix.OftenOffline?.includes(site.Name) && "often offline",
  ];
  return kinds.filter(Boolean).join(", ");
}

/** @param {MatrixDatacenter} datacenter */
function stateText({ State, Problem, LastSeenSeconds, Replication }) {
  if (State === "offline" && LastSeenSeconds !== null) return `Offline, last contact ${duration(LastSeenSeconds)} ago`;
  if (Problem) return html`<span title=${Problem.Reason}>${headline(Problem)}</span>`;
  const lag = Replication.reduce((sum, { LagRows }) => sum + (LagRows ?? 0), 0);
  return lag ? `Replication is ${count(lag, "row")} behind` : "Works";
}

/** @param {Link | undefined} route */
export function linkCell(route) {
  if (!route) return html`<span class="muted">–</span>`;
  return anchor(link("path-test", { from: route.From, to: route.To }), marked(route.State, linkText(route)));
}
