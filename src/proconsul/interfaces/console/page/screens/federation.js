/** The federation: which datacenter reaches which, what fails and why, and how far replication lags. */

import { count, duration, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, parameter } from "../lib/route.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, card, figures, heading, note, notice, prose, remedy, tally } from "../parts/layout.js";
import { matrixFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { causes } from "./causes.js";
import { federationMap } from "./federation-map.js";
import { peersOf } from "./federation-peers.js";
import { linkCell, siteList, siteMap } from "./federation-sites.js";

/** @import {Datacenter, Matrix, Replication} from "../../types/federation.js" */
/** @import {View} from "../lib/html.js" */

/** In a larger federation, only the members of the chosen datacenter are listed. */
const LISTED_MAX = 4;
/** With more datacenters, the map groups them by state, and the grid of round trips has no spokes. */
const RING_MAX = 10;
const GRID_MAX = 64;

/** @type {WeakMap<Matrix, View>} A matrix can have thousands of cells, so it is described once per answer. */
const grids = new WeakMap();

export function federation() {
  return [
    heading("Federation", "All datacenters, and the links between their servers in each direction."),
    answered(matrixFeed(), OPERATOR_READ, overview),
  ];
}

/** @param {Matrix} matrix */
function overview(matrix) {
  const all = matrix.Datacenters;
  const chosen = all.find(({ Name }) => Name === (parameter("dc") || matrix.Datacenter)) ?? all[0];
  const peers = peersOf(matrix);
  if (!grids.has(matrix)) grids.set(matrix, grid(matrix));
  return html`
    ${matrix.Omitted > 0 && notice("warn", `The map leaves out ${count(matrix.Omitted, "datacenter")}`)}
    ${figures([
      tally("Datacenters", all),
      tally("Links", matrix.Links),
      tally(
        "Servers",
        all.flatMap(({ Servers }) => Servers),
      ),
      tally(
        "Gateways",
        all.flatMap(({ Gateways }) => Gateways),
      ),
      ...(peers.length ? [tally("Peers", peers)] : []),
    ])}
    ${all.length > RING_MAX ? manySites(matrix, chosen) : fewSites(matrix, chosen)}`;
}

/** @param {Matrix} matrix @param {Datacenter} chosen */
function fewSites(matrix, chosen) {
  const all = matrix.Datacenters;
  const listed = all.filter((other) => other === chosen || (!parameter("dc") && all.length <= LISTED_MAX));
  return html`
    <div class="with-aside">
      <div class="stack">
        <div class="card canvas">${federationMap(matrix, chosen?.Name)}</div>
        ${all.length > 1 && [grids.get(matrix), card("Replication lag", replication(all))]}
      </div>
      <div class="stack">${causes(matrix)}${listed.map((datacenter) => members(datacenter, matrix))}</div>
    </div>`;
}

/** @param {Matrix} matrix @param {Datacenter} chosen */
function manySites(matrix, chosen) {
  const { Problem } = chosen;
  const problem = Problem && html`<div class="padded"><p>${prose(Problem.Reason)}</p>${remedy(Problem.Steps)}</div>`;
  return html`
    <div class="with-aside many-sites">
      <div class="card canvas">${siteMap(matrix, chosen.Name)}</div>
      <div class="stack" tabindex="0" role="group" aria-label="Causes">
        ${parameter("dc") && members(chosen, matrix, problem)}
        ${causes(matrix, matrix.Causes.length > 1 ? 0 : 1)}
      </div>
    </div>
    ${siteList(matrix, chosen.Name)}
    ${grids.get(matrix)}`;
}

/** @param {Datacenter} datacenter @param {Matrix} matrix @param {View} [problem] */
function members({ Name, View, LastSeenSeconds, Servers, Gateways }, { Branches, OutboundOnly }, problem) {
  const rows = [
    ...Servers.toSorted((a, b) => a.Node.localeCompare(b.Node)).map((server) => ({
      ...server,
      role: server.Leader ? "Leader" : "Server",
    })),
    ...Gateways.map((gateway) => ({ ...gateway, role: "Gateway" })),
  ];
  const hasTunnels = OutboundOnly?.includes(Name);
  const age = LastSeenSeconds === null ? "" : `It was last seen ${duration(LastSeenSeconds)} ago.`;
  const content = html`
    ${View === "unreachable" && note(`${Name} cannot be reached. ${age}`)}
    ${View === "offline" ? note(`${Name} is offline, which is no fault. ${age}`) : problem}
    ${hasTunnels && note(`${Name} is outbound-only. Calls reach it through its tunnels to the relays.`)}
    ${Branches?.includes(Name) && note(`${Name} is a branch. It reports only on itself and its links.`)}
    <ul class="rows">
      ${rows.map(
        (row) => html`
        <li class="spread">
          <div>
            ${marked(row.State, anchor(link("nodes", { dc: Name, node: row.Node }), row.Node || row.Address))}
            <p class="muted indented">${(!hasTunnels && row.WANAddress) || row.Address}</p>
          </div>
          <span class="chip">${row.role}</span>
        </li>`,
      )}
    </ul>`;
  return card(Name, content, anchor(link("what-if", { datacenter: Name }), "What if it is gone?"));
}

/** @param {Matrix} matrix */
function grid(matrix) {
  const all = matrix.Datacenters.map(({ Name }) => Name);
  const names = all.length > RING_MAX ? all.filter((name) => !matrix.Spokes?.includes(name)) : all;
  if (names.length < 2 || names.length > GRID_MAX) return "";
  const links = new Map(matrix.Links.map((route) => [`${route.From} ${route.To}`, route]));
  return card(
    "Round trips",
    crossTable("From ↓ to →", names, names, (from, to) => linkCell(links.get(`${from} ${to}`))),
  );
}

/** @param {Datacenter[]} all */
function replication(all) {
  const secondaries = new Map(all.filter((dc) => dc.Replication.length).map((dc) => [dc.Name, dc]));
  if (!secondaries.size) return note("No datacenter reports replication.");
  const kinds = new Set(all.flatMap((dc) => dc.Replication.map(({ Kind }) => title(Kind))));
  return crossTable("Kind", [...kinds], [...secondaries.keys()], (kind, name) => {
    const datacenter = secondaries.get(name);
    const found = datacenter?.Replication.find(({ Kind }) => title(Kind) === kind);
    if (!found) return html`<span class="muted">Not enabled</span>`;
    if (datacenter?.View === "live") return status(found.LagRows ? "warn" : toneOf(found.State), lagText(found));
    return status("unknown", `No report for ${duration(datacenter?.AgeSeconds ?? 0)}`);
  });
}

/** @param {Replication} kind */
function lagText({ State, LagRows }) {
  if (LagRows === null) return title(State);
  return LagRows ? `${count(LagRows, "row")} behind` : "Up to date";
}

/**
 * @param {string} corner
 * @param {string[]} rows
 * @param {string[]} columns
 * @param {(row: string, column: string) => View} cell
 */
function crossTable(corner, rows, columns, cell) {
  return html`
    <div class="table cross" tabindex="0">
      <table>
        <thead><tr>${[corner, ...columns].map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
        <tbody>
          ${rows.map(
            (row) => html`
            <tr><th scope="row">${row}</th>${columns.map((column) => html`<td>${cell(row, column)}</td>`)}</tr>`,
          )}
        </tbody>
      </table>
    </div>`;
}
