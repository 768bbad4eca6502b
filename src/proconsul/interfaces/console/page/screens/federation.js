/** The federation: which datacenter reaches which, what fails and why, and how far replication lags. */

import { count, duration, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, parameter } from "../lib/route.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, card, chips, figures, heading, note, notice, prose, remedy } from "../parts/layout.js";
import { matrixFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { federationMap, linkText } from "./federation-map.js";

/** @import {Datacenter, Finding, Link, Matrix, Problem, Replication} from "../../types/federation.js" */
/** @import {View} from "../lib/html.js" */
/** @import {Tone} from "../parts/icons.js" */

const PROBLEMS_MAX = 30;
/** In a larger federation, only the members of the chosen datacenter are listed. */
const LISTED_MAX = 4;
const URGENCY = ["fails", "degraded", "unknown", "works"];

/** @type {WeakMap<Matrix, View>} A matrix can have thousands of cells, so it is described once per answer. */
const grids = new WeakMap();

export function federation() {
  return [
    heading("Federation", "All datacenters, and the traffic between their servers in each direction."),
    answered(matrixFeed(), OPERATOR_READ, overview),
  ];
}

/** @param {Matrix} matrix */
function overview(matrix) {
  const all = matrix.Datacenters;
  const chosen = all.find(({ Name }) => Name === (parameter("dc") || matrix.Datacenter)) ?? all[0];
  const listed = all.filter((other) => other === chosen || (!parameter("dc") && all.length <= LISTED_MAX));
  if (!grids.has(matrix)) grids.set(matrix, grid(matrix));
  return html`
    ${matrix.Omitted > 0 && notice("warn", `The map leaves out ${count(matrix.Omitted, "datacenter")}`)}
    ${figures([
      working("Datacenters", all),
      working("Links", matrix.Links),
      working(
        "Servers",
        all.flatMap(({ Servers }) => Servers),
      ),
      working(
        "Gateways",
        all.flatMap(({ Gateways }) => Gateways),
      ),
    ])}
    <div class="with-aside">
      <div class="stack">
        <div class="card canvas">${federationMap(matrix, chosen?.Name)}</div>
        ${all.length > 1 && [card("Round trips", grids.get(matrix)), card("Replication lag", replication(all))]}
      </div>
      <div class="stack">${problems(matrix)}${listed.map(members)}</div>
    </div>`;
}

/** @param {string} label @param {Finding[]} parts @returns {[string, View, Tone | false]} */
function working(label, parts) {
  const worst = URGENCY.find((state) => parts.some(({ State }) => State === state));
  if (!worst) return [label, "None", false];
  const amount = parts.filter(({ State }) => State === "works").length;
  if (worst === "unknown" && !amount) return [label, html`${parts.length}<small>not measured</small>`, worst];
  return [label, html`${amount}<small>of ${parts.length} healthy</small>`, toneOf(worst)];
}

/**
 * Returns the parts of a datacenter with their names, and then itself.
 * @param {Datacenter} datacenter
 * @param {Link[]} links
 */
function partsOf(datacenter, links) {
  const { Name, View, Gateways, Servers, Replication } = datacenter;
  const parts = [
    ...Gateways.map((part) => ({ ...part, subject: `Gateway ${part.Node || part.Address} in ${Name}` })),
    ...links.map((part) => ({ ...part, subject: `${Name} → ${part.To}` })),
    ...Servers.map((part) => ({ ...part, subject: `Server ${part.Node} in ${Name}` })),
    ...Replication.map((part) => ({ ...part, subject: `${title(part.Kind)} in ${Name}` })),
  ];
  // If a datacenter does not report, that is one problem, and not one for each of its parts.
  const known = View === "live" ? parts : parts.filter(({ State }) => State !== "unknown");
  const isExplained = known.some(({ Problem }) => Problem?.Reason === datacenter.Problem?.Reason);
  return View === "pending" || isExplained ? known : [...known, { ...datacenter, subject: Name }];
}

/**
 * Returns all problems, the most urgent first. Parts with the same reason share one.
 * @param {Matrix} matrix
 */
function findings({ Datacenters, Links }) {
  const troubled = Map.groupBy(
    Links.filter(({ Problem }) => Problem),
    ({ From }) => From,
  );
  const parts = Datacenters.flatMap((datacenter) => partsOf(datacenter, troubled.get(datacenter.Name) ?? []));
  /** @type {Map<string, {subjects: string[], state: string, problem: Problem}>} */
  const found = new Map();
  for (const { subject, State, Problem } of parts) {
    if (!Problem) continue;
    if (!found.has(Problem.Reason)) found.set(Problem.Reason, { subjects: [], state: State, problem: Problem });
    found.get(Problem.Reason)?.subjects.push(subject);
  }
  return [...found.values()].sort((a, b) => URGENCY.indexOf(a.state) - URGENCY.indexOf(b.state));
}

/** @param {Matrix} matrix */
function problems(matrix) {
  const found = findings(matrix);
  if (!found.length) {
    const silent = matrix.Datacenters.filter(({ View }) => View === "pending").map(({ Name }) => Name);
    if (silent.length) return notice("unknown", "Measuring…", `Waiting for ${silent.join(", ")}.`);
    if (matrix.State !== "works") return notice("unknown", "No problem is known", "Some links cannot be measured.");
    return notice("good", "Everything works", "No server, gateway or link reports a problem.");
  }
  const items = found.slice(0, PROBLEMS_MAX).map(
    ({ subjects, state, problem }, at) => html`
    <details key=${subjects[0]} open=${at < 2}>
      <summary>
        ${marked(state, subjects.length > 1 ? `${subjects[0]} and ${subjects.length - 1} more` : subjects[0])}
        ${problem.Hop && html`<span class="chip">${title(problem.Part || problem.Hop)}</span>`}
      </summary>
      <p>${prose(problem.Reason)}</p>
      ${subjects.length > 1 && html`<p>${chips(subjects.slice(1), 6)}</p>`}
      ${remedy(problem.Remedy)}
    </details>`,
  );
  return card(
    "Needs attention",
    items,
    html`<span class="muted" role="status">${count(found.length, "problem")}</span>`,
  );
}

/** @param {Datacenter} datacenter */
function members({ Name, View, AgeSeconds, Servers, Gateways }) {
  const rows = [
    ...Servers.toSorted((a, b) => a.Node.localeCompare(b.Node)).map((server) => ({
      ...server,
      role: server.Leader ? "Leader" : "Server",
    })),
    ...Gateways.map((gateway) => ({ ...gateway, role: "Gateway" })),
  ];
  const age = AgeSeconds === null ? "It has not answered yet." : `Its last answer is ${duration(AgeSeconds)} old.`;
  const content = html`
    ${View === "unreachable" && note(`${Name} cannot be reached. ${age}`)}
    <ul class="rows">
      ${rows.map(
        (row) => html`
        <li class="spread">
          <div>
            ${marked(row.State, anchor(link("nodes", { dc: Name, node: row.Node }), row.Node || row.Address))}
            <p class="muted indented">${row.WANAddress || row.Address}</p>
          </div>
          <span class="chip">${row.role}</span>
        </li>`,
      )}
    </ul>`;
  return card(Name, content, anchor(link("what-if", { datacenter: Name }), "What if it is gone?"));
}

/** @param {Matrix} matrix */
function grid(matrix) {
  const names = matrix.Datacenters.map(({ Name }) => Name);
  const links = new Map(matrix.Links.map((route) => [`${route.From} ${route.To}`, route]));
  return crossTable("From ↓ to →", names, names, (from, to) => linkCell(links.get(`${from} ${to}`)));
}

/** @param {Link | undefined} route */
function linkCell(route) {
  if (!route) return html`<span class="muted">–</span>`;
  return anchor(link("path-test", { from: route.From, to: route.To }), marked(route.State, linkText(route)));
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
