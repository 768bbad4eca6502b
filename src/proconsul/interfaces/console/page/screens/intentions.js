/** Intentions: which service may call which. They apply in all datacenters, unless they name some. */

import { path, send, unchangedIndex, update } from "../lib/api.js";
import { askFirst } from "../lib/doubts.js";
import { count, someNames, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { parseJson } from "../lib/input.js";
import { link } from "../lib/route.js";
import { button, codeField, searchBox, searched, selectField, textField } from "../parts/controls.js";
import { confirmDeletion, openDialog, openResult } from "../parts/dialog.js";
import { status, toneOf } from "../parts/icons.js";
import { destinationOf, scopeOf, sourceOf, splitSide } from "../parts/intention-names.js";
import { anchor, heading } from "../parts/layout.js";
import { may, mayAny, primary } from "../parts/permissions.js";
import { intentionsFeed } from "../parts/reads.js";
import { reviewed } from "../parts/review.js";
import { answered, empty } from "../parts/states.js";
import { table } from "../parts/table.js";
import { trial } from "./intention-trial.js";

/** @import {Intention} from "../../types/api.js" */

const READ = "`intentions:read` for the destination";
const WRITE = "`intentions:write` for the destination";
const EXACT = "connect/intentions/exact";
const EXISTS = "This intention exists already.";
/** @type {[string, string][]} */
const ACTIONS = [
  ["allow", "Allow"],
  ["deny", "Deny"],
  ["", "By HTTP request"],
];
const EXAMPLE_PERMISSIONS = [{ Action: "allow", HTTP: { PathPrefix: "/", Methods: ["GET"] } }];

export function intentions() {
  const create = mayAny("intention:write", primary()) && button("New intention", () => editIntention({}), "primary");
  return [
    heading("Intentions", "Which service may call which, and where. The first match decides.", create),
    trial(),
    answered(intentionsFeed(), READ, (all) => {
      if (!all.length) return empty("intentions", "The default policy decides all calls.", READ);
      const rows = searched(all, (row) =>
        [sourceOf(row), row.SourcePeer, destinationOf(row), row.CoveredDatacenters, row.Description].join(" "),
      );
      return html`
        <section class="card">
          <header class="filters">
            ${searchBox("Search services and descriptions")}
            <span class="muted" role="status">${count(rows.length, "intention")}</span>
          </header>
          ${intentionTable(rows)}
        </section>`;
    }),
  ];
}

/** @param {Intention[]} rows */
export function intentionTable(rows) {
  return table("Intentions", rows, [
    { name: "Source", cell: sourceLink },
    {
      name: "Action",
      cell: ({ Action }) => (Action ? status(toneOf(Action), title(Action)) : status("warn", "By request")),
    },
    { name: "Destination", cell: destinationLink },
    { name: "Description", kind: "wide", width: "36%", cell: (row) => row.Description },
    {
      name: "Actions",
      kind: "actions",
      cell: actions,
    },
  ]);
}

/**
 * Only a config entry can change an intention for a peer.
 * @param {Intention} row
 */
function actions(row) {
  if (row.SourcePeer)
    return anchor(link("config-entries", { kind: "service-intentions", name: row.DestinationName }), "Config entry");
  if (!may("intention:write", row.DestinationName, primary())) {
    const rules = () => html`<pre>${JSON.stringify(row.Permissions, null, 2)}</pre>`;
    return row.Permissions && button("Details", () => openResult("Rules for HTTP requests", rules));
  }
  return [button("Edit", () => editIntention(row)), button("Delete", () => remove(row))];
}

/** @param {Intention} row */
function sourceLink({ SourceName, SourcePeer, SourceDatacenter }) {
  const place = SourceDatacenter === "@branches" ? "any branch" : SourceDatacenter;
  if (place) return html`${serviceLink(SourceName)} in ${place}`;
  if (!SourcePeer) return serviceLink(SourceName);
  const peer = anchor(link("peers", { peer: SourcePeer }), `peer ${SourcePeer}`);
  return html`${SourceName === "*" ? "All services" : SourceName} of ${peer}`;
}

/** @param {Intention} row */
function destinationLink({ DestinationName, DestinationDatacenter, DestinationGroup, CoveredDatacenters = [] }) {
  const service = serviceLink(DestinationName);
  if (!DestinationGroup) return DestinationDatacenter ? html`${service} in ${DestinationDatacenter}` : service;
  const group = anchor(link("config-entries", { kind: "datacenter-group", name: DestinationGroup }), DestinationGroup);
  const sites = someNames(CoveredDatacenters) || "No datacenter";
  return html`${service} in the group ${group}
    <div class="muted" title=${CoveredDatacenters.join(", ")}>${sites}</div>`;
}

const SPARED =
  "Open connections stay if Envoy cannot tell them from allowed ones. " +
  "The command proconsul intention disconnect closes them.";

/** @param {string} name */
function serviceLink(name) {
  return name === "*" ? "All services" : anchor(link("services", { service: name }), name);
}

/** @param {Intention} intention */
function remove(intention) {
  const [source, destination] = [sourceOf(intention), destinationOf(intention)];
  const endpoint = intention.ID ? path`connect/intentions/${intention.ID}` : EXACT;
  const names = intention.ID ? {} : { source, destination };
  const consequence = `The next matching intention decides then, or the default policy. ${SPARED}`;
  confirmDeletion(`the intention ${source} → ${destination}`, consequence, WRITE, async () => {
    const named = intention.ID ? { ID: intention.ID } : { SourceName: source, DestinationName: destination };
    const remarks = await reviewed({ Op: "delete", Intention: named });
    await send("DELETE", endpoint, { ...names, cas: await unchangedIndex(endpoint, intention, primary(), names) });
    return remarks;
  });
}

/**
 * Opens the dialog for an intention. One without an index is created.
 * @param {Partial<Intention>} intention
 */
export function editIntention(intention) {
  const stored = intention.Permissions ? "" : (intention.Action ?? "allow");
  const permissions = JSON.stringify(intention.Permissions ?? EXAMPLE_PERMISSIONS, null, 2);
  const side = (/** @type {string} */ other) => ({ required: true, hint: `web, *, dc:SITE/web, ${other}` });
  // An intention that names a site has no ID, so its sides identify it.
  const hasFixedSides = Boolean(intention.ModifyIndex && !intention.ID);
  const sides = { SourceName: sourceOf(intention), DestinationName: destinationOf(intention) };
  openDialog({
    title: intention.ModifyIndex ? "Edit the intention" : "New intention",
    rights: WRITE,
    content: ({
      Action: action = stored,
      Permissions: rules = permissions,
      DestinationName = sides.DestinationName,
    }) => html`
      ${hasFixedSides && html`<p>${sides.SourceName} → ${sides.DestinationName}</p>`}
      ${!hasFixedSides && textField("Source", "SourceName", sides.SourceName, side("branches:web"))}
      ${!hasFixedSides && textField("Destination", "DestinationName", sides.DestinationName, side("group:NAME/web"))}
      ${DestinationName && html`<p>${scopeOf(DestinationName)}</p>`}
      ${selectField("Action", "Action", ACTIONS, action)}
      ${!action && codeField("Permissions, as JSON", "Permissions", rules, 8)}
      ${action !== "allow" && html`<p>${SPARED}</p>`}
      ${textField("Description", "Description", intention.Description)}`,
    async submit(fields, typed) {
      if (fields.Action && (intention.Permissions || typed.Permissions)) {
        askFirst(`The action ${fields.Action} applies to every request, so the rules for HTTP requests are dropped.`);
      }
      const changed = {
        ...sides,
        ...fields,
        Meta: intention.Meta,
        Permissions: fields.Action ? null : parseJson(fields.Permissions, "Permissions"),
      };
      const remarks = await reviewed({
        Op: intention.ModifyIndex ? "upsert" : "create",
        Intention: { ...changed, ID: intention.ID },
      });
      await save(intention, changed);
      const saved = `Saved the intention ${changed.SourceName} → ${changed.DestinationName}.`;
      return [saved, scopeOf(changed.DestinationName), ...remarks].join(" ");
    },
  });
}

/**
 * @param {Partial<Intention>} seen
 * @param {{SourceName: string, DestinationName: string}} changed Its sides are spelled as in commands.
 */
async function save(seen, changed) {
  const { SourceName: source, DestinationName: destination, ...rule } = changed;
  if (splitSide(source).site || splitSide(destination).site) {
    if (seen.ID) throw new Error("An intention cannot get a site later. Create a new one, and delete this one.");
    const cas = seen.ModifyIndex ? await unchangedIndex(EXACT, seen, primary(), { source, destination }) : 0;
    await send("PUT", EXACT, { source, destination, cas }, rule).catch((error) => {
      throw error.status === 409 && !cas ? new Error(EXISTS) : error;
    });
  } else if (seen.ID) {
    // The JWT belongs to the service-intentions entry, which keeps it.
    await update(path`connect/intentions/${seen.ID}`, seen, { ...seen, ...changed, JWT: undefined }, primary());
  } else {
    await send("POST", "connect/intentions", {}, changed).catch(async (error) => {
      const found = await send("GET", EXACT, { source, destination, dc: primary() }).catch(() => null);
      throw found && error.status === 500 ? new Error(EXISTS) : error;
    });
  }
}
