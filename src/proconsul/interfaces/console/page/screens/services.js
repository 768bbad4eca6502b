/** The services of all datacenters in one list. Search and filters work in the browser, without a request. */

import { count, number, relative, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, parameter } from "../lib/route.js";
import { picker, searchBox, searched, switcher } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, chips, heading, notice } from "../parts/layout.js";
import { CATALOG_READ, servicesFeed } from "../parts/reads.js";
import { answered, empty } from "../parts/states.js";
import { table } from "../parts/table.js";
import { service } from "./service.js";

/** @import {ServiceList, ServiceRow} from "../../types/inventory.js" */

const PLACES_MAX = 3;

/** @type {ReturnType<typeof select> | undefined} It is kept so that scrolling does not search again. */
let selection;

export function services() {
  if (parameter("service")) return service(parameter("service"));
  return [
    heading("Services", "Every service of every datacenter."),
    answered(servicesFeed(), CATALOG_READ, (list) => [
      list.Datacenters.map(datacenterNotice),
      list.Services.length
        ? serviceList(list)
        : empty("services", "Add one with `proconsul services register`.", CATALOG_READ),
    ]),
  ];
}

/** @param {ServiceList["Datacenters"][number]} datacenter */
function datacenterNotice({ Name, Status, Error, LastContact }) {
  if (Status === "loading") return notice("unknown", `Waiting for ${Name}`);
  if (Status === "denied") return notice("warn", `${Name} refuses your token`, Error);
  const shown = LastContact ? `You see its services from ${relative(LastContact)}.` : "Its services are missing.";
  return (
    Status === "unreachable" && notice("bad", `Datacenter ${Name} does not answer`, `${shown} The reason: ${Error}`)
  );
}

/** @param {ServiceRow[]} all */
function select(all) {
  const [place, kind] = [parameter("in"), parameter("kind")];
  const matching = searched(all, (row) => `${row.Name} ${row.Tags.join(" ")}`).filter(
    (row) => (!place || Object.hasOwn(row.Instances, place)) && (!kind || kindOf(row) === kind),
  );
  const byHealth = Map.groupBy(matching, (row) => healthOf(totals(row, place)));
  return { all, address: location.hash, matching, byHealth };
}

/** @param {ServiceList} list */
function serviceList({ Datacenters, Services }) {
  if (selection?.all !== Services || selection.address !== location.hash) selection = select(Services);
  const { matching, byHealth } = selection;
  const [place, health] = [parameter("in"), parameter("health")];
  const rows = health ? (byHealth.get(health) ?? []) : matching;
  /** @type {[string, string][]} */
  const states = ["critical", "warning", "passing"].map((state) => [
    state,
    `${title(state)} ${number(byHealth.get(state)?.length ?? 0)}`,
  ]);
  const silent = Datacenters.filter(({ Status }) => Status !== "ok").map(({ Name }) => Name);
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names and tags")}
        ${switcher("Health", "health", [["", "All"], ...states])}
        ${picker("Datacenter", "in", [["", "All datacenters"], ...Datacenters.map(({ Name }) => Name)])}
        ${picker("Kind", "kind", [["", "All kinds"], "In the mesh", "Plain", "Gateway", "Proxy"])}
        <span class="muted" role="status">${count(rows.length, "service")}</span>
      </header>
      ${table("Services", rows, [
        { name: "Service", cell: ({ Name }) => anchor(link("services", { service: Name }), Name) },
        { name: "Instances", width: "170px", cell: (row) => instances(totals(row, place)) },
        { name: "Datacenters", kind: "wide", width: "33%", cell: (row) => places(row, silent) },
        { name: "Kind", kind: "wide", width: "110px", cell: (row) => html`<span class="muted">${kindOf(row)}</span>` },
        { name: "Tags", kind: "wide", cell: (row) => chips(row.Tags, 3) },
      ])}
    </section>`;
}

/** @param {ServiceRow} row */
function kindOf({ Kind, InMesh }) {
  if (Kind) return Kind.endsWith("gateway") ? "Gateway" : "Proxy";
  return InMesh ? "In the mesh" : "Plain";
}

/**
 * Counts passing, warning and critical instances.
 * @param {ServiceRow} row
 * @param {string} place "" for all.
 */
function totals({ Instances }, place) {
  if (place) return Instances[place];
  return Object.values(Instances).reduce((a, b) => [a[0] + b[0], a[1] + b[1], a[2] + b[2]], [0, 0, 0]);
}

/**
 * Returns the state of the worst instance.
 * @param {number[]} counts
 * @returns {string}
 */
function healthOf(counts) {
  if (counts[2]) return "critical";
  return counts[1] ? "warning" : "passing";
}

/** @param {number[]} counts */
function instances(counts) {
  const [passing, warning, critical] = counts;
  const state = healthOf(counts);
  const amount = state === "passing" ? passing : `${critical || warning} of ${passing + warning + critical}`;
  return status(toneOf(state), `${amount} ${state}`);
}

/**
 * @param {ServiceRow} row
 * @param {string[]} silent The datacenters whose present state is unknown.
 */
function places({ Instances }, silent) {
  const all = Object.entries(Instances);
  if (all.length > PLACES_MAX) all.sort(([, a], [, b]) => b[2] - a[2] || b[1] - a[1]); // The worst stay in sight.
  const shown = all.slice(0, PLACES_MAX);
  return html`
    <span class="places">
      ${shown.map(([name, counts]) => marked(silent.includes(name) ? "unknown" : healthOf(counts), name))}
      ${all.length > PLACES_MAX && `+${all.length - PLACES_MAX}`}
    </span>`;
}
