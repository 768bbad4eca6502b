/** The API gateways of all datacenters with their hosts, routes and certificates, and the test of a URL. */

import { count, date, relative, rounded, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll, refresh } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { selectField, submitted, textField } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, card, chips, folded, heading, notice, remedy } from "../parts/layout.js";
import { may } from "../parts/permissions.js";
import { CATALOG_READ } from "../parts/reads.js";
import { answered, gapNotices, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";
import { pathReport } from "./path-test.js";

/** @import {EdgeReport, Finding, GatewaySummary, ListenerSummary, PublicCertificate, RouteSummary} from "../../types/api.js" */
/** @import {SampledTraffic} from "../../types/page.js" */

const READ = `${CATALOG_READ} on all names`;
const NOTICES_MAX = 5;
const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
const WORST_FIRST = ["critical", "unknown", "warning"];

export function edge() {
  const url = parameter("url");
  if (url) {
    const feed = poll("internal/mesh/why-url", { url, method: parameter("method") }, { everyMs: Infinity });
    return [
      heading("Test a URL", anchor(link("edge"), "← All gateways")),
      urlForm(),
      pathReport(feed, READ, "A client", url),
    ];
  }
  return [
    heading("Edge", "The API gateways of all datacenters, and what they publish."),
    answered(poll("internal/mesh/edge", {}, { everyMs: 10_000 }), READ, overview),
  ];
}

/**
 * Shows the requests that API gateways have answered without calling a service, if there are any.
 * @param {SampledTraffic | undefined} report
 * @param {string} gateway "" stands for all.
 */
export function localReplies(report, gateway) {
  const rows = report?.Calls.filter(({ LocalReply, Source }) => LocalReply && ["", Source].includes(gateway)) ?? [];
  if (!rows.length) return "";
  const label = "Answered by the gateways themselves";
  return card(
    label,
    table(label, rows, [
      { name: "Gateway", cell: (row) => [row.Source, " ", chips([row.SourceDatacenter])] },
      { name: "Reason", cell: (row) => title(row.LocalReply ?? "") },
      { name: "Rate", cell: (row) => `${rounded(row.Rate)} req/s` },
    ]),
  );
}

function urlForm() {
  /** @param {SubmitEvent} event */
  function run(event) {
    location.hash = link("edge", submitted(event));
    refresh();
  }
  return html`
    <form class="card inline" onsubmit=${run}>
      <div>${selectField("Method", "method", METHODS, parameter("method"))}</div>
      ${textField("URL", "url", parameter("url"), { required: true, hint: "https://shop.example.com/cart" })}
      <button class="primary">Run the test</button>
    </form>`;
}

/** @param {EdgeReport} report */
function overview(report) {
  const { Gateways, Problems, Gaps } = report;
  if (!Gateways.length && !Problems.length && !Gaps.length)
    return statePage("federation", "Nothing is published", "Begin with `proconsul setup -role edge`.");
  // A reason may quote a CA or a check, so it is not searched for commands.
  const notices = Problems.map(({ Severity, Reason, Steps }) => notice(toneOf(Severity), Reason, remedy(Steps)));
  const rest = notices.slice(NOTICES_MAX);
  return [
    gapNotices(Gaps),
    notices.slice(0, NOTICES_MAX),
    rest.length > 0 && folded(count(rest.length, "more problem"), html`<div class="stack">${rest}</div>`),
    urlForm(),
    Gateways.map(gatewayCard),
    card("Routes", routeTable(report)),
    card("Certificates", certificateTable(report)),
  ];
}

/** @param {GatewaySummary} gateway */
function gatewayCard({ Name, Datacenter, Instances, Healthy, Listeners }) {
  const partly = Healthy ? "warn" : "bad";
  const health = Instances
    ? status(Healthy === Instances ? "good" : partly, `${Healthy} of ${Instances} healthy in ${Datacenter}`)
    : status("unknown", "No known instance");
  const rows = Listeners.flatMap((row) => (row.Hosts.length ? row.Hosts : [""]).map((host) => ({ ...row, host })));
  return card(
    ["Gateway ", anchor(link("services", { service: Name, dc: Datacenter }), Name)],
    table(
      `Listeners of ${Name} in ${Datacenter}`,
      rows,
      [
        { name: "Listener", width: "22%", cell: (row) => row.Name },
        { name: "Port", width: "22%", cell: (row) => `${row.Port} (${row.Scheme})` },
        { name: "Published host", cell: (row) => hostLink(row, row.host) },
        { name: "Certificates", kind: "wide", cell: (row) => chips(row.Certificates, 3) },
      ],
      "It has no listeners. `proconsul services publish` adds them.",
    ),
    health,
  );
}

/** @param {ListenerSummary} listener @param {string} host */
function hostLink({ Scheme, Port }, host) {
  if (!host) return html`<span class="muted">No routes</span>`;
  if (host === "*") return "Any host";
  if (host.includes("*") || !Scheme.startsWith("http")) return host;
  return anchor(link("edge", { url: `${Scheme}://${host}:${Port}/` }), host);
}

/** @param {{Kind: string, Name: string}} entry */
function entryLink({ Kind, Name }) {
  return may("mesh:read") ? anchor(link("config-entries", { kind: Kind, name: Name }), Name) : Name;
}

/**
 * Returns the worst severity among the problems of a thing, if it has any.
 * @param {Finding[]} problems
 * @param {string[]} kinds
 * @param {string} name
 */
function severityOf(problems, kinds, name) {
  const own = problems.filter(({ Kind, Name }) => kinds.includes(Kind) && Name === name);
  return WORST_FIRST.find((severity) => own.some(({ Severity }) => Severity === severity));
}

/** @param {EdgeReport} report */
function routeTable({ Routes, Problems }) {
  /** @param {string} service @param {number} position */
  function backend(service, position) {
    const name = anchor(link("services", { service }), service);
    const severity = severityOf(Problems, ["backend"], service);
    return [position > 0 && ", ", severity ? marked(severity, name) : name];
  }
  return table(
    "Routes",
    Routes,
    [
      { name: "Name", width: "22%", cell: entryLink },
      { name: "Hosts", width: "22%", kind: "wide", cell: (row) => chips(row.Hosts, 3) || "Those of the listener" },
      { name: "Conditions", cell: conditions },
      { name: "Backends", cell: (row) => row.Backends.map(backend) },
    ],
    "There are no routes.",
  );
}

/** @param {RouteSummary} route */
function conditions({ Conditions }) {
  return Conditions.map(({ Reason, Parent, IsMet }) => [
    status(IsMet ? "good" : "bad", Parent ? `${Reason}: ${Parent}` : Reason),
    " ",
  ]);
}

/** @param {EdgeReport} report */
function certificateTable({ Certificates, Problems }) {
  /** @param {PublicCertificate} certificate */
  function expiry({ Kind, Name, ValidUntil }) {
    if (!ValidUntil) return status("unknown", "Not checked");
    const time = new Date(ValidUntil * 1000).toISOString();
    const state = severityOf(Problems, [Kind, "acme-certificate"], Name) ?? "ok";
    return marked(state, html`<time datetime=${time} title=${date(time)}>${relative(time)}</time>`);
  }
  return table(
    "Certificates",
    Certificates.toSorted((a, b) => a.ValidUntil - b.ValidUntil),
    [
      { name: "Name", width: "22%", cell: (row) => row.Name },
      { name: "Hosts", width: "22%", kind: "wide", cell: (row) => chips(row.Hosts, 3) },
      { name: "Expires", cell: expiry },
      { name: "Issuer", kind: "wide", cell: (row) => html`<div class="muted clipped">${row.Issuer}</div>` },
      { name: "Renewal", width: "110px", cell: (row) => (row.RenewsItself ? "By ACME" : "By you") },
    ],
    "No listener has a certificate.",
  );
}
