/** The services of all datacenters in one list. Search and filters work in the browser, without a request. */

import { count, number, relative, someNames, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { instanceSummary } from "../lib/instances.js";
import { link, parameter } from "../lib/route.js";
import { picker, searchBox, searched, sitePicker, switcher } from "../parts/controls.js";
import { WORST_FIRST } from "../parts/health.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, chips, heading, notice } from "../parts/layout.js";
import { readsAll } from "../parts/permissions.js";
import { CATALOG_READ, servicesFeed } from "../parts/reads.js";
import { answered, empty, offlineNotice, outageLinks } from "../parts/states.js";
import { table } from "../parts/table.js";
import { service } from "./service.js";

/** @import {FederatedServices, ServiceRow} from "../../types/api.js" */

const PLACES_MAX = 3;

/** @type {ReturnType<typeof select> | undefined} It is kept so that scrolling does not search again. */
let selection;

export function services() {
  if (parameter("service")) return service(parameter("service"));
  return [
    heading(
      "Services",
      hidesSome() ? "Only the services and instances that your token may read." : "Every service of every datacenter.",
    ),
    answered(servicesFeed(), CATALOG_READ, (list) => [
      [...Map.groupBy(list.Datacenters, ({ Status }) => Status).values()]
        .sort(([a], [b]) => Number(a.Status === "offline") - Number(b.Status === "offline"))
        .map((group) => datacenterNotice(group, list.Services)),
      list.Services.length
        ? serviceList(list)
        : empty("services", "Add one with `proconsul services register`.", CATALOG_READ),
    ]),
  ];
}

/** @param {FederatedServices["Datacenters"]} group They have the same status. @param {ServiceRow[]} all */
function datacenterNotice(group, all) {
  const [{ Name, Status, Error, LastContact }] = group;
  const names = group.map((datacenter) => datacenter.Name);
  const refuse = names.length > 1 ? "refuse" : "refuses";
  if (Status === "loading") return notice("unknown", `Waiting for ${someNames(names)}`);
  if (Status === "denied") return notice("warn", `${someNames(names)} ${refuse} your token`, Error);
  if (Status === "offline") return offlineNotice(names);
  if (Status === "ok") return "";
  if (names.length > 1) {
    return notice("bad", `${names.length} datacenters do not answer: ${someNames(names)}`, [
      html`<p>Their services are listed as unknown, as far as they are known here.</p>`,
      outageLinks(Name),
    ]);
  }
  const seen = LastContact ? `It was last seen ${relative(LastContact)}. ` : "";
  const shown = all.some(({ Unknown }) => Unknown.includes(Name))
    ? "The services that it had are listed as unknown."
    : "Its services are not known here, and are missing from the list.";
  return notice("bad", `Datacenter ${Name} does not answer`, [
    html`<p title=${Error}>${seen}${shown}</p>`,
    outageLinks(Name),
  ]);
}

/** @param {ServiceRow[]} all @param {FederatedServices["Datacenters"]} datacenters */
function select(all, datacenters) {
  const [place, kind] = [parameter("in"), parameter("kind")];
  const away = new Set(datacenters.filter(({ Status }) => Status === "offline").map(({ Name }) => Name));
  // An offline datacenter does not make a service unknown that runs elsewhere.
  const present = all.map((row) =>
    place || !away.size || !Object.keys(row.Instances).length
      ? row
      : { ...row, Unknown: row.Unknown.filter((name) => !away.has(name)) },
  );
  const matching = searched(present, (row) => `${row.Name} ${row.Tags.join(" ")}`).filter(
    (row) =>
      (!place || Object.hasOwn(row.Instances, place) || row.Unknown.includes(place)) && (!kind || kindOf(row) === kind),
  );
  const byHealth = Map.groupBy(matching, (row) => stateOf(row, place));
  // A service can be critical in one datacenter and unknown in another.
  const unknown = matching.filter((row) => isUnknown(row, place));
  byHealth.set("unknown", unknown);
  return { all, address: location.hash, matching, byHealth };
}

/** @param {FederatedServices} list */
function serviceList({ Datacenters, Services }) {
  if (selection?.all !== Services || selection.address !== location.hash) selection = select(Services, Datacenters);
  const { matching, byHealth } = selection;
  const [place, health] = [parameter("in"), parameter("health")];
  const rows = health ? (byHealth.get(health) ?? []) : matching;
  const isPartial = Datacenters.some(({ Name, Status }) => Status !== "ok" && (!place || place === Name));
  const offered = WORST_FIRST.filter(
    (state) => health === state || ({ unknown: isPartial, drained: byHealth.has(state) }[state] ?? true),
  );
  /** @type {[string, string][]} */
  const states = offered.map((state) => {
    const amount = byHealth.get(state)?.length ?? 0;
    const lowerBound = amount ? `${number(amount)}+` : "?";
    return [state, `${title(state)} ${isPartial ? lowerBound : number(amount)}`];
  });
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names and tags")}
        ${switcher("Health", "health", [["", "All"], ...states])}
        ${sitePicker("in", [["", "All datacenters"], ...Datacenters.map(({ Name }) => Name)])}
        ${picker("Kind", "kind", [["", "All kinds"], "In the mesh", "Plain", "Gateway", "Proxy"])}
        <span class="muted" role="status">${count(rows.length, isPartial ? "known service" : "service")}</span>
      </header>
      ${table("Services", rows, [
        { name: "Service", cell: ({ Name }) => anchor(link("services", { service: Name, dc: place }), Name) },
        { name: "Instances", width: "min(232px, 55vw)", cell: (row) => instances(row, place) },
        { name: "Datacenters", kind: "wide", width: "30%", cell: places },
        { name: "Kind", kind: "wide", width: "110px", cell: (row) => html`<span class="muted">${kindOf(row)}</span>` },
        { name: "Tags", kind: "wide", width: "14%", cell: (row) => chips(row.Tags, 3) },
      ])}
    </section>`;
}

/** @param {ServiceRow} row */
function kindOf({ Kind, InMesh, Instances }) {
  if (Kind) return Kind.endsWith("gateway") ? "Gateway" : "Proxy";
  if (InMesh) return "In the mesh";
  // The token may only be unable to see the sidecar.
  return Object.keys(Instances).length && readsAll("service") !== false ? "Plain" : "Unknown";
}

function hidesSome() {
  return readsAll("service") === false || readsAll("node") === false;
}

/** @param {ServiceRow} row @param {string} place */
function isUnknown({ Unknown }, place) {
  return place ? Unknown.includes(place) : Unknown.length > 0;
}

/**
 * A service passes only if all its datacenters say so.
 * @param {ServiceRow} row
 * @param {string} place
 * @returns {string}
 */
function stateOf(row, place) {
  const known = instanceSummary(row, place)?.health ?? "unknown";
  return known === "passing" && isUnknown(row, place) ? "unknown" : known;
}

/** @param {ServiceRow} row @param {string} place */
function instances(row, place) {
  const known = instanceSummary(row, place);
  if (!known) return status("unknown", "Unknown");
  const rest = isUnknown(row, place) && html`<span class="muted"> + unknown</span>`;
  return status(toneOf(stateOf(row, place)), [known.summary, rest]);
}

/** @param {ServiceRow} row */
function places(row) {
  const all = Object.keys(row.Instances).map((name) => [name, stateOf(row, name)]);
  all.push(...row.Unknown.map((name) => [name, "unknown"]));
  // The worst stay in sight.
  if (all.length > PLACES_MAX) all.sort(([, a], [, b]) => WORST_FIRST.indexOf(a) - WORST_FIRST.indexOf(b));
  return html`
    <span class="places">
      ${all.slice(0, PLACES_MAX).map(([name, state]) => marked(state, name))}
      ${all.length > PLACES_MAX && `+${all.length - PLACES_MAX}`}
    </span>`;
}
