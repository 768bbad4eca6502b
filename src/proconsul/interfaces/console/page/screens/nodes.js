/** The nodes of a datacenter, their checks with the output, and the network distance between them. */

import { path } from "../lib/api.js";
import { count, milliseconds } from "../lib/format.js";
import { html } from "../lib/html.js";
import { watch } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { chosenDatacenter, datacenterPicker, searchBox, searched, switcher } from "../parts/controls.js";
import { checkSummary, currentChecks } from "../parts/health.js";
import { marked } from "../parts/icons.js";
import { anchor, card, chips, facts, heading, note } from "../parts/layout.js";
import { answered, empty, missing } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {HealthCheck, Node, NodeCoordinate, NodeInfo, NodeService} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const RIGHTS = "`node:read`";
const CHECKS_MAX = 100;

export function nodes() {
  const dc = chosenDatacenter();
  if (parameter("node")) return node(parameter("node"), dc);
  /** @type {Feed<NodeInfo[]>} */
  const feed = watch("internal/ui/nodes", { dc });
  return [
    heading("Nodes", "The machines of a datacenter, and their checks.", datacenterPicker()),
    answered(feed, RIGHTS, (all) => {
      const ours = all.filter((row) => !("PeerName" in row));
      return ours.length ? nodeList(ours, dc) : empty("nodes", "No agent has joined.", RIGHTS);
    }),
  ];
}

/**
 * Returns the columns for instances that consul-k8s has registered, or none if no row is a pod.
 * @template Row
 * @param {Row[]} rows
 * @param {(row: Row) => NodeService} serviceOf
 */
export function podColumns(rows, serviceOf) {
  const meta = (/** @type {string} */ key) => (/** @type {Row} */ row) => serviceOf(row).Meta?.[key];
  if (!rows.some(meta("pod-name"))) return [];
  return [
    { name: "Pod", width: "max(15vw, 120px)", cell: meta("pod-name") },
    { name: "Namespace", kind: /** @type {const} */ ("wide"), width: "110px", cell: meta("k8s-namespace") },
  ];
}

/**
 * Returns true for the node on which consul-k8s registers pods. It has no agent.
 * @param {Node | NodeInfo} row
 */
function isSynthetic({ Meta }) {
  return Meta?.["synthetic-node"] === "true";
}

/** @param {Node | NodeInfo} row */
function addressOf(row) {
  if (!isSynthetic(row)) return row.Address;
  const isPlaceholder = row.Address === "127.0.0.1";
  return html`${!isPlaceholder && `${row.Address} `}<span class="muted">Kubernetes, no agent</span>`;
}

/**
 * Omits `consul-version`, which would pass for the version of proconsul.
 * @param {Pick<NodeInfo | NodeService, "Meta">} row
 */
export function metadata({ Meta }) {
  return Object.entries(Meta ?? {})
    .filter(([key, value]) => value && key !== "consul-version")
    .map((pair) => pair.join("="));
}

/** @param {NodeInfo[]} all @param {string} dc */
function nodeList(all, dc) {
  let rows = searched(all, (row) => `${row.Node} ${row.Address} ${metadata(row).join(" ")}`);
  if (parameter("failing")) rows = rows.filter((row) => row.Checks?.some(({ Status }) => Status !== "passing"));
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, addresses and metadata")}
        ${switcher("Health", "failing", [
          ["", "All"],
          ["yes", "With failing checks"],
        ])}
        <span class="muted" role="status">${count(rows.length, "node")}</span>
      </header>
      ${table("Nodes", rows, [
        { name: "Node", cell: ({ Node }) => anchor(link("nodes", { dc, node: Node }), Node) },
        { name: "Checks", cell: (row) => checkSummary(row.Checks ?? []) },
        { name: "Address", kind: "wide", cell: addressOf },
        { name: "Services", kind: "wide", width: "100px", cell: (row) => row.Services?.length ?? 0 },
        { name: "Metadata", kind: "wide", width: "30%", cell: (row) => chips(metadata(row), 3) },
      ])}
    </section>`;
}

/** @param {string} name @param {string} dc */
function node(name, dc) {
  /** @type {Feed<NodeInfo | null>} */
  const feed = watch(path`internal/ui/node/${name}`, { dc });
  return [
    heading(name, anchor(link("nodes", { dc }), `← All nodes of ${dc}`)),
    answered(feed, RIGHTS, (row) => {
      if (!row) return missing("node", name, { dc, rights: RIGHTS });
      return html`
        <div class="with-aside">
          <div class="stack">
            ${card("Checks", checkList(row.Checks ?? []), checkSummary(row.Checks ?? []))}
            ${card("Services", serviceTable(row.Services ?? [], dc))}
          </div>
          <div class="stack">
            ${card(
              "Node",
              facts([
                ["Address", addressOf(row)],
                ["ID", row.ID],
                ["Metadata", chips(metadata(row))],
                ["API", row.Meta?.["consul-version"] && `That of Consul ${row.Meta["consul-version"]}`],
              ]),
            )}
            ${!isSynthetic(row) && card("Network distance", distances(name, dc))}
          </div>
        </div>`;
    }),
  ];
}

/** @param {HealthCheck[]} checks @param {(check: HealthCheck) => string} ownerOf */
export function checkList(checks, ownerOf = (check) => check.ServiceID) {
  const sorted = currentChecks(checks);
  return html`
    <ul class="rows">
      ${sorted.slice(0, CHECKS_MAX).map(
        (check) => html`
        <li>
          <div class="spread">
            <strong>${marked(check.Status, check.Name)}</strong><span class="muted">${ownerOf(check)}</span>
          </div>
          ${check.Notes && html`<p class="notes">${check.Notes}</p>`}
          ${check.Output && html`<pre class="output">${check.Output}</pre>`}
        </li>`,
      )}
      ${checks.length > CHECKS_MAX && html`<li class="muted">These are the worst ${CHECKS_MAX}.</li>`}
    </ul>`;
}

/** @param {NodeService[]} rows @param {string} dc */
function serviceTable(rows, dc) {
  const address = (/** @type {NodeService} */ row) =>
    link("services", { dc, service: row.Proxy?.DestinationServiceName || row.Service });
  if (!rows.length) return empty("services", "None is registered on this node.", "`service:read`");
  const pods = podColumns(rows, (row) => row);
  return table("Services", rows, [
    { name: "Instance", cell: (row) => anchor(address(row), row.Meta?.["pod-name"] ? row.Service : row.ID) },
    ...pods,
    { name: "Port", width: "90px", cell: (row) => row.Port || "–" },
    { name: "Tags", kind: "wide", width: pods.length ? "14%" : undefined, cell: (row) => chips(row.Tags, 3) },
  ]);
}

/** @param {string} name @param {string} dc */
function distances(name, dc) {
  /** @type {Feed<NodeCoordinate[]>} */
  const feed = watch("coordinate/nodes", { dc });
  if (feed.error?.status === 401) return note("Network coordinates are disabled by `disable_coordinates`.");
  return answered(feed, RIGHTS, (all) => {
    const own = all.find(({ Node }) => Node === name);
    if (!own || all.length < 2) return note("No distances are known. Only agents measure them, after half a minute.");
    const rows = all
      .filter((other) => other !== own)
      .map((other) => ({ node: other.Node, ms: roundTripMs(own, other) }))
      .filter(({ ms }) => !Number.isNaN(ms));
    return table(
      "Network distance",
      rows.sort((a, b) => a.ms - b.ms),
      [
        { name: "To", cell: (row) => anchor(link("nodes", { dc, node: row.node }), row.node) },
        { name: "Round trip", width: "110px", cell: (row) => milliseconds(row.ms) },
      ],
    );
  });
}

/**
 * Estimates from Vivaldi coordinates, as `proconsul rtt` does. Returns NaN if one of them is missing.
 * @param {NodeCoordinate} from
 * @param {NodeCoordinate} to
 */
function roundTripMs({ Coord: a }, { Coord: b }) {
  if (!a?.Vec || !b?.Vec) return NaN;
  const other = b.Vec;
  const seconds = Math.hypot(...a.Vec.map((value, at) => value - other[at])) + a.Height + b.Height;
  const adjusted = seconds + a.Adjustment + b.Adjustment;
  return 1000 * (adjusted > 0 ? adjusted : seconds);
}
