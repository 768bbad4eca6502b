/** Intentions: which service may call which. They are the same in all datacenters. */

import { path, send, unchangedIndex, update } from "../lib/api.js";
import { count, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { choose, link, parameter } from "../lib/route.js";
import { button, codeField, searchBox, searched, selectField, submitted, textField } from "../parts/controls.js";
import { confirmDeletion, openDialog, openResult } from "../parts/dialog.js";
import { status, toneOf } from "../parts/icons.js";
import { anchor, heading, notice, shortcut } from "../parts/layout.js";
import { may, mayAny, primary } from "../parts/permissions.js";
import { intentionsFeed } from "../parts/reads.js";
import { answered, empty } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {Intention} from "../../types/consul.js" */

const READ = "`intentions:read` for the destination";
const WRITE = "`intentions:write` for the destination";
const EXAMPLE_PERMISSIONS = [{ Action: "allow", HTTP: { PathPrefix: "/", Methods: ["GET"] } }];

export function intentions() {
  const create = mayAny("intention:write", primary()) && button("New intention", () => editIntention({}), "primary");
  return [
    heading("Intentions", "Which service may call which, in all datacenters. The first match decides.", create),
    trial(),
    answered(intentionsFeed(), READ, (all) => {
      if (!all.length) return empty("intentions", "The default policy decides all calls.", READ);
      const rows = searched(all, (row) =>
        [row.SourceName, row.SourcePeer, row.SourceDatacenter, row.DestinationName, row.Description].join(" "),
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

function trial() {
  const [source, destination] = [parameter("source"), parameter("destination")];
  return html`
    <form class="card inline" onsubmit=${(/** @type {SubmitEvent} */ event) => choose(submitted(event))}>
      ${textField("May this service", "source", source, { required: true })}
      ${textField("call this one?", "destination", destination, { required: true })}
      <button>Try</button>
    </form>
    ${source && destination && verdict(source, destination)}`;
}

/** @param {string} source @param {string} destination */
function verdict(source, destination) {
  const feed = poll("connect/intentions/check", { source, destination });
  const test = shortcut(
    link("path-test", { from: `service:${source}`, to: `service:${destination}` }),
    "Test the whole path",
  );
  const [, place, name] = /^dc:([^/]+)\/(.*)/.exec(source.replace(/^branches:/, "dc:@branches/")) ?? ["", "", source];
  const match = intentionsFeed()
    .value?.filter((row) => !row.SourcePeer && [place, undefined].includes(row.SourceDatacenter))
    .find((row) => [name, "*"].includes(row.SourceName) && [destination, "*"].includes(row.DestinationName));
  return answered(feed, "`service:read` for the destination", ({ Allowed }) => {
    if (Allowed) return notice("good", `${source} may call ${destination}`, test);
    // The API answers for connections, and so it denies where rules for requests decide.
    if (match?.Permissions) return notice("warn", "It depends on the HTTP request", test);
    if (match?.JWT && match.Action === "allow") return notice("warn", "It depends on the request's JWT", test);
    return notice("bad", `${source} may not call ${destination}`, test);
  });
}

/** @param {Intention[]} rows */
export function intentionTable(rows) {
  return table("Intentions", rows, [
    { name: "Source", cell: sourceLink },
    {
      name: "Action",
      cell: ({ Action }) => (Action ? status(toneOf(Action), title(Action)) : status("warn", "By request")),
    },
    { name: "Destination", cell: (row) => serviceLink(row.DestinationName) },
    { name: "Description", kind: "wide", width: "36%", cell: (row) => row.Description },
    {
      name: "Actions",
      kind: "actions",
      cell: actions,
    },
  ]);
}

/**
 * Only a config entry can change an intention for a peer or a datacenter.
 * @param {Intention} row
 */
function actions(row) {
  if (row.SourcePeer || row.SourceDatacenter)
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

const SPARED =
  "Open connections stay if Envoy cannot tell them from allowed ones. " +
  "The command proconsul intention disconnect closes them.";

/** @param {string} name */
function serviceLink(name) {
  return name === "*" ? "All services" : anchor(link("services", { service: name }), name);
}

/** @param {Intention} intention */
function remove(intention) {
  const { ID, SourceName, DestinationName } = intention;
  const endpoint = path`connect/intentions/${ID}`;
  const consequence = `The next matching intention decides then, or the default policy. ${SPARED}`;
  confirmDeletion(`the intention ${SourceName} → ${DestinationName}`, consequence, WRITE, async () =>
    send("DELETE", endpoint, { cas: await unchangedIndex(endpoint, intention, primary()) }),
  );
}

/**
 * Opens the dialog for an intention. One without an ID is created.
 * @param {Partial<Intention>} intention
 */
export function editIntention(intention) {
  let action = intention.Permissions ? "" : (intention.Action ?? "allow");
  const permissions = JSON.stringify(intention.Permissions ?? EXAMPLE_PERMISSIONS, null, 2);
  const name = { required: true, hint: "A service, or * for all" };
  openDialog({
    title: intention.ID ? "Edit the intention" : "New intention",
    rights: WRITE,
    content: () => html`
      ${textField("Source", "SourceName", intention.SourceName, name)}
      ${textField("Destination", "DestinationName", intention.DestinationName, name)}
      <div onchange=${(/** @type {{target: HTMLSelectElement}} */ event) => (action = event.target.value)}>
        ${selectField(
          "Action",
          "Action",
          [
            ["allow", "Allow"],
            ["deny", "Deny"],
            ["", "By HTTP request"],
          ],
          action,
        )}
      </div>
      ${!action && codeField("Permissions, as JSON", "Permissions", permissions, 8)}
      ${action !== "allow" && html`<p>${SPARED}</p>`}
      ${textField("Description", "Description", intention.Description)}`,
    async submit(fields) {
      // The JWT belongs to the service-intentions entry, which keeps it.
      const Permissions = JSON.parse(fields.Permissions ?? "null");
      const changed = { ...intention, ...fields, Permissions, JWT: undefined };
      if (intention.ID) await update(path`connect/intentions/${intention.ID}`, intention, changed, primary());
      else await send("POST", "connect/intentions", {}, changed);
      return `Saved the intention ${fields.SourceName} → ${fields.DestinationName}.`;
    },
  });
}
