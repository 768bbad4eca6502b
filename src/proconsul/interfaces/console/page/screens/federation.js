/** The federation: what is wrong for applications, which datacenter reaches which, and why not. What works is folded. */

import { count, duration, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, parameter } from "../lib/route.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, card, figures, foldedCard, heading, note, notice, prose, remedy, tally } from "../parts/layout.js";
import { findingsFeed, matrixFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered, chosenRow, missing } from "../parts/states.js";
import { causes } from "./causes.js";
import { federationMap } from "./federation-map.js";
import { peersOf } from "./federation-peers.js";
import { linkCell, siteList, siteMap } from "./federation-sites.js";
import { applications, findingsOf, otherFindings, withFindings } from "./findings.js";

/** @import {MatrixDatacenter, MatrixReplication, MatrixReport} from "../../types/api.js" */
/** @import {View} from "../lib/html.js" */

/** In a larger federation, only the members of the chosen datacenter are listed. */
const LISTED_MAX = 4;
/** With more datacenters, the map groups them by state, and the grid of round trips has no spokes. */
const RING_MAX = 10;
const GRID_MAX = 64;

/** @type {WeakMap<MatrixReport, View>} A matrix can have thousands of cells, so it is described once per answer. */
const grids = new WeakMap();

export function federation() {
  return [
    heading("Federation", "What is wrong for applications, and the datacenters with their links."),
    answered(matrixFeed(), OPERATOR_READ, overview),
  ];
}

/** @param {MatrixReport} matrix */
function overview(matrix) {
  const findings = findingsFeed();
  const rated = withFindings(matrix, findings.value);
  const all = rated.Datacenters;
  const chosen = chosenRow(
    all,
    parameter("dc"),
    all.find(({ Name }) => Name === matrix.Datacenter),
  );
  if (!chosen) return [missing("datacenter", parameter("dc")), anchor(link("federation"), "Show all datacenters")];
  const peers = peersOf(matrix);
  if (!grids.has(matrix)) grids.set(matrix, grid(matrix));
  return html`
    ${applications(findings, matrix)}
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
    ${all.length > RING_MAX ? manySites(rated, chosen) : fewSites(rated, chosen, grids.get(matrix))}
    ${all.length > RING_MAX && grids.get(matrix)}`;
}

/** @param {MatrixReport} matrix @param {MatrixDatacenter} chosen @param {View} roundTrips */
function fewSites(matrix, chosen, roundTrips) {
  const all = matrix.Datacenters;
  const listed = all.filter((other) => other === chosen || (!parameter("dc") && all.length <= LISTED_MAX));
  return html`
    <div class="with-aside">
      <div class="stack">
        <div class="card canvas">${federationMap(matrix, chosen?.Name)}</div>
        ${all.length > 1 && [roundTrips, replication(all)]}
      </div>
      <div class="stack">
        ${causes(matrix)}
        ${otherFindings(findingsFeed().value, matrix)}
        ${listed.map((datacenter) => members(datacenter, matrix))}
      </div>
    </div>`;
}

/** @param {MatrixReport} matrix @param {MatrixDatacenter} chosen */
function manySites(matrix, chosen) {
  const { Problem, Name } = chosen;
  const site = findingsFeed().value?.Sites.find((other) => other.Name === Name);
  const isReported = site?.Reports && site.Findings.some(({ Cause }) => Cause === Problem?.Cause);
  const problem =
    Problem && !isReported && html`<div class="padded"><p>${prose(Problem.Reason)}</p>${remedy(Problem.Steps)}</div>`;
  return html`
    <div class="with-aside many-sites">
      <div class="card canvas">${siteMap(matrix, chosen.Name)}</div>
      <div class="stack" tabindex="0" role="group" aria-label="Causes">
        ${parameter("dc") && members(chosen, matrix, problem)}
        ${causes(matrix, matrix.Causes.length > 1 ? 0 : 1)}
        ${otherFindings(findingsFeed().value, matrix)}
      </div>
    </div>
    ${siteList(matrix, chosen.Name)}`;
}

/** @param {MatrixDatacenter} datacenter @param {MatrixReport} matrix @param {View} [problem] */
function members({ Name, State, View, LastSeenSeconds, Servers, Gateways }, { Branches, OutboundOnly }, problem) {
  const rows = [
    ...Servers.toSorted((a, b) => a.Node.localeCompare(b.Node)).map((server) => ({
      ...server,
      WANAddress: "",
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
    ${parameter("dc") && findingsOf(findingsFeed().value, Name)}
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
  const whatIf = anchor(link("what-if", { datacenter: Name }), "What if it is gone?");
  if (parameter("dc") || [State, ...rows.map((row) => row.State)].some((state) => state !== "works"))
    return card(Name, content, whatIf);
  const amounts = `${count(Servers.length, "server")}, ${count(Gateways.length, "gateway")}`;
  return foldedCard(Name, marked("works", amounts), [content, html`<p class="padded">${whatIf}</p>`], false);
}

/** @param {MatrixReport} matrix */
function grid(matrix) {
  const all = matrix.Datacenters.map(({ Name }) => Name);
  const names = all.length > RING_MAX ? all.filter((name) => !matrix.Spokes?.includes(name)) : all;
  if (names.length < 2 || names.length > GRID_MAX) return "";
  const links = new Map(matrix.Links.map((route) => [`${route.From} ${route.To}`, route]));
  const shown = matrix.Links.filter(({ From, To }) => names.includes(From) && names.includes(To));
  const faulty = shown.filter(({ State }) => !["works", "offline"].includes(State));
  const working = shown.filter(({ State }) => State === "works");
  const state = status(faulty.length ? "unknown" : "good", `${working.length} of ${count(shown.length, "link")} work`);
  const cells = crossTable("From ↓ to →", names, names, (from, to) => linkCell(links.get(`${from} ${to}`)));
  return foldedCard(
    names.length < all.length ? "Round trips, without the spokes" : "Round trips",
    state,
    cells,
    faulty.length > 0,
  );
}

/**
 * Shows only the datacenters and kinds that are not up to date. If there are none, the whole table is folded.
 * @param {MatrixDatacenter[]} all
 */
function replication(all) {
  const secondaries = all.filter((dc) => dc.Replication.length);
  if (!secondaries.length)
    return foldedCard("Replication lag", "Not reported", note("No datacenter reports replication."), false);
  const behind = (/** @type {MatrixDatacenter} */ dc) =>
    dc.Replication.filter(({ State, LagRows }) => dc.View !== "live" || State !== "works" || LagRows);
  const lagging = secondaries.filter((dc) => behind(dc).length);
  const shown = new Map((lagging.length ? lagging : secondaries).map((dc) => [dc.Name, dc]));
  const rows = [...shown.values()].flatMap((dc) => (lagging.length ? behind(dc) : dc.Replication));
  const kinds = new Set(rows.map(({ Kind }) => title(Kind)));
  const cells = crossTable("Kind", [...kinds], [...shown.keys()], (kind, name) => {
    const datacenter = shown.get(name);
    const found = datacenter?.Replication.find(({ Kind }) => title(Kind) === kind);
    if (!found) return html`<span class="muted">Not enabled</span>`;
    if (datacenter?.View === "live") return status(found.LagRows ? "warn" : toneOf(found.State), lagText(found));
    return status("unknown", `No report for ${duration(datacenter?.AgeSeconds ?? 0)}`);
  });
  const current = `Up to date in ${secondaries.length - lagging.length} of ${count(secondaries.length, "datacenter")}`;
  const isOpen = lagging.some(({ View }) => View !== "offline");
  return foldedCard("Replication lag", status(lagging.length ? "unknown" : "good", current), cells, isOpen);
}

/** @param {MatrixReplication} kind */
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
