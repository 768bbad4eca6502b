/** One service: who calls it and whom it calls, its instances, and its intentions. */

import { path } from "../lib/api.js";
import { html } from "../lib/html.js";
import { instanceSummary } from "../lib/instances.js";
import { poll, watch } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { button, chosenDatacenter, MENU_SITES_MAX, sitePicker, switcher } from "../parts/controls.js";
import { checkSummary, currentChecks } from "../parts/health.js";
import { icon, status, toneOf } from "../parts/icons.js";
import { anchor, card, chips, heading, note, withWholePorts } from "../parts/layout.js";
import { may, mayOpen, primary } from "../parts/permissions.js";
import { CATALOG_READ, intentionsFeed, servicesFeed } from "../parts/reads.js";
import { answered, empty, gapNotices } from "../parts/states.js";
import { table } from "../parts/table.js";
import { editIntention, intentionTable } from "./intentions.js";
import { checkList, metadata, podColumns } from "./nodes.js";

/** @import {CallsReport, ListedCall, ServiceEntry, ServiceRow} from "../../types/api.js" */
/** @import {Column} from "../parts/table.js" */
/** @import {Feed} from "../lib/live.js" */

const CALLS_MAX = 50;
/** @type {Record<string, string>} */
const DECISIONS = { allow: "Allowed", deny: "Denied", depends: "By request", unknown: "Unknown" };

/** @param {string} name */
export function service(name) {
  const list = servicesFeed().value;
  const row = list?.Services.find(({ Name }) => Name === name);
  const places = [...Object.keys(row?.Instances ?? {}), ...(row?.Unknown ?? [])];
  const dc = parameter("dc") || (row && firstPlace(row, places)) || chosenDatacenter();
  if (!places.includes(dc)) places.push(dc);
  /** @type {[string, string][]} */
  const options = places.map((place) => [place, row?.Unknown.includes(place) ? `${place} (unknown)` : place]);
  const create = may("intention:write", name, primary()) && newIntention(name, dc);
  return [
    heading(name, anchor(link("services"), "← All services"), chips(row?.Tags)),
    card("Who calls whom", calls(name), anchor(link("traffic", { service: name }), "Show its traffic")),
    card(
      "Instances",
      answered(servicesFeed(), CATALOG_READ, () => instances(name, dc)),
      places.length > MENU_SITES_MAX ? sitePicker("dc", options, dc) : switcher("Datacenter", "dc", options, dc),
    ),
    card("Intentions", intentionsOf(name), create),
  ];
}

/**
 * The intention names the site, unless the page shows an ordinary service of a full member. A device or a branch's
 * service may share its name with unrelated ones in other sites, which the bare name would open too.
 * @param {string} name
 * @param {string} dc
 */
function newIntention(name, dc) {
  const [list, registered] = [servicesFeed(), instancesFeed(name, dc)];
  const contact = list.value?.Datacenters.find(({ Name }) => Name === dc);
  const isFullMember = contact && contact.Status !== "loading" && !list.value?.Branches?.includes(dc);
  const rows = registered.value;
  // A declared device has no instance until a machine serves it, and its link names the site.
  const isOrdinary = rows?.length
    ? rows.every(({ Service }) => Service.Meta?.["managed-by"] !== "devices")
    : rows && !parameter("dc");
  const DestinationDatacenter = isFullMember && isOrdinary ? undefined : dc;
  return button("New intention", () => editIntention({ DestinationName: name, DestinationDatacenter }));
}

/**
 * Returns the datacenter to show if the address names none: one where the service fails, or else the agent's.
 * @param {ServiceRow} row
 * @param {string[]} places
 */
function firstPlace(row, places) {
  const ownFirst = [...places.filter((place) => place === chosenDatacenter()), ...places];
  const inState = (/** @type {string} */ state) =>
    ownFirst.find((place) => instanceSummary(row, place)?.health === state);
  return inState("critical") ?? inState("warning") ?? ownFirst[0];
}

/** @param {string} name */
function calls(name) {
  /** @type {Feed<CallsReport>} */
  const feed = poll("internal/federation/calls", { service: name }, { everyMs: 10_000 });
  return answered(feed, CATALOG_READ, ({ Calls, Gaps }) => {
    const incoming = Calls.filter(({ Source }) => Source !== name);
    const outgoing = Calls.filter(({ Source }) => Source === name);
    const diagram = html`
      <div class="calls canvas">
        ${callList("Callers", incoming, "Source")}
        <div class="subject"><strong>${icon("service")}${name}</strong></div>
        ${callList("Upstreams", outgoing, "Destination")}
      </div>`;
    const none = Gaps.length ? "No calls are known." : "No sidecar has an upstream from or to this service.";
    return [gapNotices(Gaps), Calls.length ? diagram : note(none)];
  });
}

/** @param {string} label @param {ListedCall[]} all @param {"Source" | "Destination"} side */
function callList(label, all, side) {
  return html`
    <ul class="card rows" aria-label=${label}>
      ${all.slice(0, CALLS_MAX).map((call) => callItem(call, call[side]))}
      ${all.length > CALLS_MAX && html`<li class="muted">and ${all.length - CALLS_MAX} more</li>`}
      ${!all.length && html`<li class="muted">No known ${label.toLowerCase()}</li>`}
    </ul>`;
}

/** @param {ListedCall} call @param {string} other */
function callItem({ Source, Datacenter, Destination, Targets }, other) {
  const used = Targets.filter(({ Role }) => Role === "used");
  const decisions = [...new Set(used.map(({ Decision }) => Decision))];
  const decision = decisions.length > 1 ? "depends" : decisions[0];
  const expected = Targets.filter(({ Role }) => Role !== "absent");
  const places = new Set((used.length ? used : expected).map((target) => target.Datacenter));
  const mayTest = mayOpen("path-test");
  const test = link("path-test", { from: `service:${Source}@${Datacenter}`, to: `service:${Destination}` });
  return html`
    <li class="spread">
      <div>
        ${anchor(link("services", { service: other }), other)}
        <p class="muted">${Datacenter} → ${[...places].join(", ")}</p>
      </div>
      <a href=${mayTest && test} title=${mayTest && "Test this path"}>
        ${used.some(({ Failover }) => Failover) && [status("warn", "Failover"), " "]}
        ${decision ? status(toneOf(decision), DECISIONS[decision]) : status("bad", "Nowhere to go")}
      </a>
    </li>`;
}

/** @param {string} name @param {string} dc @returns {Feed<ServiceEntry[]>} */
function instancesFeed(name, dc) {
  return watch(path`health/service/${name}`, { dc });
}

/** @param {string} name @param {string} dc */
function instances(name, dc) {
  const feed = instancesFeed(name, dc);
  /** @type {ServiceEntry[]} */
  const sidecars = watch(path`health/connect/${name}`, { dc }).value ?? [];
  return answered(feed, CATALOG_READ, (rows) => {
    if (!rows?.length) return empty("instances", `The service is not registered in ${dc}.`, CATALOG_READ);
    const pods = podColumns(rows, (row) => row.Service);
    /** @type {Column<ServiceEntry>} The ID of a pod's instance only repeats its name. */
    const id = { name: "Instance", kind: "wide", cell: (row) => row.Service.ID };
    /** @type {Column<ServiceEntry>} */
    const labels = { name: "Tags and metadata", width: "32%", cell: (row) => chips(labelsOf(row)) };
    const list = table("Instances", rows, [
      ...(rows.every((row) => row.Service.Meta?.["pod-name"]) ? [] : [id]),
      ...pods,
      { name: "Node", cell: ({ Node }) => anchor(link("nodes", { dc, node: Node.Node }), Node.Node) },
      { name: "Address", kind: "wide", cell: (row) => addressOf(row, sidecars) },
      { name: "Checks", cell: (row) => checkSummary(checksOf(row, sidecars)) },
      ...(rows.some((row) => labelsOf(row).length) ? [labels] : []),
    ]);
    return [list, notableChecks(rows, sidecars)];
  });
}

/** Leaves out the metadata that `podColumns` shows. @param {ServiceEntry} instance */
function labelsOf({ Service: { Tags, Meta } }) {
  const others = Meta?.["pod-name"] ? { ...Meta, "pod-name": "", "k8s-namespace": "" } : Meta;
  return [...(Tags ?? []), ...metadata({ Meta: others })];
}

/**
 * Returns the checks of an instance, its node and its sidecar.
 * @param {ServiceEntry} instance
 * @param {ServiceEntry[]} sidecars
 */
function checksOf(instance, sidecars) {
  return [
    ...(instance.Checks ?? []),
    ...(sidecarOf(instance, sidecars)?.Checks?.filter(({ ServiceID }) => ServiceID) ?? []),
  ];
}

/** @param {ServiceEntry} instance @param {ServiceEntry[]} sidecars */
function addressOf(instance, sidecars) {
  const { Node, Service } = instance;
  if (Service.Meta?.["outbound-only"] === "true") return html`<span class="muted">Only makes calls</span>`;
  const external = sidecarOf(instance, sidecars)?.Service.Proxy?.Config?.external_host;
  return [
    withWholePorts(`${external || Service.Address || Node.Address}:${Service.Port}`),
    external ? " (external)" : "",
  ];
}

/** @param {ServiceEntry} instance @param {ServiceEntry[]} sidecars */
function sidecarOf({ Node, Service }, sidecars) {
  return sidecars.find(
    (proxy) => proxy.Node.Node === Node.Node && proxy.Service.Proxy?.DestinationServiceID === Service.ID,
  );
}

/**
 * Lists the checks that have notes, and those that do not pass, with their output. Instances on one node share its checks.
 * An alias check only repeats another one, and maintenance is no fault.
 * @param {ServiceEntry[]} rows
 * @param {ServiceEntry[]} sidecars
 */
function notableChecks(rows, sidecars) {
  const failing = rows.flatMap((row) => {
    const checks = checksOf(row, sidecars).filter(({ Status }) => Status !== "passing");
    const causes = checks.filter(({ Type }) => Type !== "alias");
    return (causes.length ? causes : checks).map((check) =>
      check.Type === "maintenance" ? { ...check, Status: "drained" } : check,
    );
  });
  const noted = rows
    .flatMap((row) => currentChecks(checksOf(row, sidecars)))
    .filter(({ Notes }) => Notes)
    .map((check) => ({ ...check, Output: "" }));
  const unique = new Map([...noted, ...failing].map((check) => [JSON.stringify([check.Node, check.CheckID]), check]));
  return unique.size > 0 && checkList([...unique.values()], ({ Node, ServiceID }) => `${ServiceID} on ${Node}`);
}

/** @param {string} name */
function intentionsOf(name) {
  return answered(intentionsFeed(), "`intentions:read`", (all) => {
    const rows = all.filter(
      (row) => (row.SourceName === name && !row.SourcePeer) || [name, "*"].includes(row.DestinationName),
    );
    return rows.length ? intentionTable(rows) : empty("intentions", "The default policy decides.", "`intentions:read`");
  });
}
