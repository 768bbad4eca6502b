/** What if datacenters, servers, gateways or links were gone? The agent predicts it, and nothing is changed. */

import { milliseconds } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { choose, link, parameterList } from "../lib/route.js";
import { MENU_SITES_MAX, searchBox, searched } from "../parts/controls.js";
import { icon, status } from "../parts/icons.js";
import { anchor, card, heading, notice, prose, remedy } from "../parts/layout.js";
import { matrixFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered, gapNotices, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {LinkRoute, MatrixDatacenter, MatrixReport, Place, Prediction} from "../../types/api.js" */
/** @import {Tone} from "../parts/icons.js" */

const SYMBOLS = /** @type {const} */ ({ datacenter: "federation", server: "server", gateway: "arrows", link: "path" });

/** @type {Record<string, [Tone, string, string]>} */
const VERDICTS = {
  outage: ["bad", "There would be an outage", "A service, a route between sites or a quorum would be lost."],
  degraded: ["warn", "Known calls would keep working", "The loss would still have the effects below."],
  unknown: ["unknown", "The effect is not certain", "Some datacenters or callers could not be examined."],
  unaffected: ["good", "No effect was found", "No service, known call or quorum depends on this."],
};

/** @type {Record<string, [Tone, string]>} */
const OUTCOMES = {
  nowhere: ["bad", "Nowhere to go"],
  unknown: ["unknown", "Unknown"],
  "fails-over": ["good", "Fails over"],
  reduced: ["warn", "Fewer instances"],
};
const FOUND_MAX = 5;

export function whatIf() {
  return [
    heading("What if?", "See what a loss would do, before it happens. Nothing is changed."),
    answered(
      matrixFeed(),
      OPERATOR_READ,
      (matrix) => html`
      <div class="with-index">
        ${takeAway(matrix)}
        <div class="stack">${prediction()}</div>
      </div>`,
    ),
  ];
}

/**
 * Of many datacenters, it offers those with a loss, and the first that match the search.
 * @param {MatrixReport} matrix
 */
function takeAway(matrix) {
  const all = matrix.Datacenters;
  const isLarge = all.length > MENU_SITES_MAX;
  const lost = Object.keys(SYMBOLS)
    .flatMap(parameterList)
    .flatMap((value) => value.split("/"));
  const isSpoke = (/** @type {MatrixDatacenter} */ { Name }) => Number(matrix.Spokes?.includes(Name) ?? false);
  const found = searched(all, ({ Name }) => Name).toSorted((a, b) => isSpoke(a) - isSpoke(b));
  const shown = isLarge
    ? [...new Set([...found.slice(0, FOUND_MAX), ...all.filter(({ Name }) => lost.includes(Name))])]
    : all;
  const list = html`<ul class="rows">${shown.map((datacenter) => choices(datacenter, matrix))}</ul>`;
  return card("Take away", list, isLarge && searchBox(`Search ${all.length} datacenters`));
}

/** @param {MatrixDatacenter} datacenter @param {MatrixReport} matrix */
function choices({ Name, Servers, Gateways }, { Links, Relays, Spokes = [] }) {
  // A link is listed once, and under its spoke if it has one.
  const isListed = (/** @type {string} */ to) =>
    Spokes.includes(Name) ? Relays?.includes(to) : Name < to && !Spokes.includes(to);
  const links = Relays ? Links.filter(({ From, To, Via }) => From === Name && isListed(To) && !Via) : [];
  const gatewayNodes = new Set(Gateways.map(({ Node }) => Node).filter(Boolean));
  return html`
    <li class="losses" aria-label=${Name}>
      ${toggle("datacenter", Name, Name)}
      ${Servers.map(({ Node }) => toggle("server", `${Name}/${Node}`, Node))}
      ${[...gatewayNodes].map((node) => toggle("gateway", `${Name}/${node}`, node))}
      ${links.map(({ To }) => toggle("link", `${Name}/${To}`, `${Name} – ${To}`))}
    </li>`;
}

/** @param {keyof typeof SYMBOLS} kind @param {string} value @param {string} label */
function toggle(kind, value, label) {
  const lost = parameterList(kind);
  const isLost = lost.includes(value);
  const change = () => choose({ [kind]: isLost ? lost.filter((other) => other !== value) : [...lost, value] });
  return html`
    <button aria-pressed=${isLost} aria-label="${kind} ${label}" onclick=${change}>
      ${icon(isLost ? "bad" : SYMBOLS[kind])}<span class="clipped">${label}</span><small>${kind}</small>
    </button>`;
}

function prediction() {
  const losses = Object.fromEntries(Object.keys(SYMBOLS).map((kind) => [kind, parameterList(kind)]));
  if (!Object.values(losses).flat().length) {
    return statePage("fork", "Choose what is gone", "Select any number of datacenters, servers and gateways.");
  }
  const feed = poll("internal/federation/what-if", losses, { everyMs: 15_000 });
  return answered(feed, OPERATOR_READ, (/** @type {Prediction} */ report) => [
    notice(...VERDICTS[report.Verdict]),
    gapNotices(report.Gaps),
    report.Services.length > 0 && card("Services that lose instances", serviceTable(report)),
    report.Routes.length > 0 && card("Calls from the remaining services", routeTable(report)),
    report.Links && card("Routes between datacenters", linkTable(report)),
    report.Quorums.length > 0 && card("Quorums", quorumTable(report)),
    report.Consequences.length > 0 && card("Other consequences", consequences(report)),
  ]);
}

/** @param {Place} target */
function targetText({ Service, Subset, Datacenter }) {
  return `${Service}${Subset && ` (${Subset})`} in ${Datacenter}`;
}

/** @param {Prediction} report */
function serviceTable({ Services }) {
  return table("Services", Services, [
    {
      name: "Service",
      cell: (row) => [
        anchor(link("services", { service: row.Name, dc: row.Datacenter }), row.Name),
        ` in ${row.Datacenter}`,
      ],
    },
    { name: "Healthy", kind: "wide", width: "14%", cell: (row) => `${row.Before} → ${row.After}` },
    { name: "Outcome", cell: (row) => status(...OUTCOMES[row.Outcome]) },
    { name: "Goes to", cell: (row) => row.FailsOverTo.map(targetText).join(", ") || remaining(row) },
  ]);
}

/** @param {Prediction["Services"][number]} service */
function remaining({ Outcome, RemainsIn }) {
  const lead = Outcome === "nowhere" ? "No failover to" : "Still runs in";
  const text = RemainsIn.length ? `${lead} ${RemainsIn.join(", ")}` : "Runs nowhere else";
  return html`<span class="muted">${text}</span>`;
}

/** @param {Prediction} report */
function routeTable({ Routes }) {
  return table("Calls", Routes, [
    {
      name: "Call",
      cell: (row) => `${row.Callers.join(", ") || (row.Via === "dns" ? "DNS" : "Query")} → ${row.Destination}`,
    },
    { name: "From", kind: "wide", width: "14%", cell: (row) => row.Datacenter },
    { name: "Outcome", cell: (row) => status(...OUTCOMES[row.Outcome]) },
    {
      name: "Goes to",
      cell: (row) => row.After && targetText(row.After) + (row.DependsOnRequest ? ", depends on the request" : ""),
    },
  ]);
}

/** @param {Prediction} report */
function linkTable({ Links = [] }) {
  const text = (/** @type {LinkRoute} */ { Via, RoundTripMS }) =>
    (Via ? `Via ${Via}` : "Direct") + (RoundTripMS === null ? "" : `, ${milliseconds(RoundTripMS)}`);
  return table("Routes", Links, [
    { name: "Route", cell: (row) => `${row.From} → ${row.To}` },
    { name: "Now", cell: (row) => text(row.Before) },
    { name: "Then", cell: (row) => (row.After ? status("warn", text(row.After)) : status("bad", "Cut off")) },
  ]);
}

/** @param {Prediction} report */
function quorumTable({ Quorums }) {
  return table("Quorums", Quorums, [
    { name: "Datacenter", cell: (row) => row.Datacenter },
    { name: "Needed", kind: "wide", width: "14%", cell: (row) => row.Needed },
    { name: "Outcome", cell: (row) => (row.Lost ? status("bad", "Quorum lost") : status("good", "Quorum holds")) },
    { name: "Voters left", cell: (row) => `${row.After} of ${row.Voters}` },
  ]);
}

/** @param {Prediction} report */
function consequences({ Consequences }) {
  return html`
    <ul class="rows">
      ${Consequences.map(
        ({ Datacenter, Reason, Steps }) => html`
        <li><strong>${Datacenter}</strong><p>${prose(Reason)}</p>${remedy(Steps)}</li>`,
      )}
    </ul>`;
}
