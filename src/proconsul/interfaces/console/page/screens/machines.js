/** The enrolled machines of all datacenters, including those whose access has ended. */

import { count, date, relative, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { button, picker, searchBox, searched } from "../parts/controls.js";
import { openResult } from "../parts/dialog.js";
import { status } from "../parts/icons.js";
import { anchor, chips, facts, heading, note, shortcut } from "../parts/layout.js";
import { may, primary } from "../parts/permissions.js";
import { agentFeed, OPERATOR_READ, ownTokenFeed } from "../parts/reads.js";
import { answered, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";
import { invite, revoke } from "./machine-dialogs.js";

/** @import {MachineList, MachineSummary} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */
/** @import {Tone} from "../parts/icons.js" */

/** Each read asks one server of every datacenter. */
const EVERY_MS = 10_000;
/** Above this width of the window, the last contact fits on one line. */
const WIDE_PX = 1100;
const STATES = ["active", "revoked", "replaced", "retired", "removed"];
/** @type {Record<string, Tone>} */
const TONES = {
  connected: "good",
  unreachable: "bad",
  "datacenter-unreachable": "warn",
  "datacenter-offline": "offline",
};
const FAULTS = ["datacenter-unreachable", "unreachable"];

export function machines() {
  /** @type {Feed<MachineList>} */
  let feed = poll("operator/machines", { stale: 1, contacts: 1 }, { everyMs: EVERY_MS });
  // The plain list waits for no other datacenter.
  if (!feed.value) feed = poll("operator/machines", { stale: 1 }, { everyMs: EVERY_MS });
  const create = feed.value?.Managed && mayManage(primary()) && button("Invite a machine", invite, "primary");
  return [
    heading("Machines", "Every machine that was enrolled, in all datacenters.", create),
    answered(feed, OPERATOR_READ, overview),
  ];
}

function mayManage(dc = "") {
  return may("operator:write", "", dc) && may("acl:write", "", dc);
}

/** @param {MachineList} list */
function overview({ Machines, Managed }) {
  if (!Managed) {
    const text = "The servers do not manage the agents' certificates.";
    return statePage("shield", "No machines are enrolled", text, shortcut(link("nodes"), "Show the nodes"));
  }
  const state = parameter("state");
  /** @type {[string, string][]} */
  const states = STATES.map((name) => [name, title(name)]);
  const rows = searched(Machines, searchText).filter((row) => !state || row.State === state);
  rows.sort((a, b) => FAULTS.indexOf(b.Contact?.Status ?? "") - FAULTS.indexOf(a.Contact?.Status ?? ""));
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, addresses and versions")}
        ${picker("State", "state", [["", "All states"], ...states])}
        <span class="muted" role="status">${count(rows.length, "machine")}</span>
      </header>
      ${table("Machines", rows, [
        { name: "Machine", cell: nameCell },
        { name: "Roles", kind: "wide", width: "10%", cell: (row) => row.Roles.join(", ") },
        {
          name: "May run",
          kind: "wide",
          width: "10%",
          cell: (row) => row.State === "active" && chips(row.Services, 2),
        },
        { name: "Address", kind: "wide", width: "12%", cell: (row) => code(row.Contact?.Address) },
        { name: "Version", kind: "wide", width: "7%", cell: (row) => row.Contact?.Version },
        { name: "Last contact", width: innerWidth > WIDE_PX ? "31%" : "auto", cell: lastContact },
        { name: "Actions", kind: "actions", width: mayManage() ? "154px" : "90px", cell: actions },
      ])}
      ${note("Address, version and last contact come from the gossip of each datacenter, every 10 seconds.")}
    </section>`;
}

/** @param {MachineSummary} row */
function searchText(row) {
  const { Status, Address, Version } = row.Contact ?? {};
  const fields = [row.State, row.Invitation, Status, Address, Version, row.Roles, row.Services, row.Keys];
  return [nameOf(row), ...fields].join(" ");
}

/** @param {MachineSummary} machine */
function nameOf({ Datacenter, Node }) {
  return `${Datacenter}/${Node}`;
}

/** @param {MachineSummary} row */
function nameCell(row) {
  const isInCatalog = ["connected", "unreachable"].includes(row.Contact?.Status ?? "");
  const name = isInCatalog ? anchor(link("nodes", { dc: row.Datacenter, node: row.Node }), nameOf(row)) : nameOf(row);
  return html`<div class="clipped" title=${nameOf(row)}>${name}</div>`;
}

/** @param {MachineSummary} machine */
function lastContact({ State, Ended, Contact }) {
  if (State !== "active") return status("unknown", [title(State), time(Ended, " ")]);
  if (!Contact) return status("unknown", "Not checked yet");
  return status(TONES[Contact.Status] ?? "unknown", [title(Contact.Status), time(Contact.LastSeen, ", seen ")]);
}

/**
 * The agent's datacenter commits a revocation, so it is offered while that of the machine is unreachable.
 * @param {MachineSummary} row
 */
function actions(row) {
  const isInReach = !ownTokenFeed().value?.Local || row.Datacenter === agentFeed().value?.Datacenter;
  return [
    row.State === "active" && isInReach && mayManage() && button("Revoke", () => revoke(row)),
    button("Details", () => openResult(nameOf(row), () => details(row))),
  ];
}

/** @param {MachineSummary} row */
function details(row) {
  return facts([
    ["Last contact", lastContact(row)],
    ["Address", code(row.Contact?.Address)],
    ["Version", row.Contact?.Version],
    ["Roles", row.Roles.join(", ")],
    ["May run", chips(row.Services)],
    ["Enrolled", row.Enrolled && date(row.Enrolled)],
    ["Invitation", code(row.Invitation)],
    ["Key", code(row.Keys.join(" "))],
  ]);
}

/** @param {string | undefined} text */
function code(text) {
  return text && html`<span class="mono">${text}</span>`;
}

/**
 * Returns nothing for an empty time, or for an invalid one from another datacenter.
 * @param {string} at In RFC 3339.
 * @param {string} prefix
 */
function time(at, prefix) {
  return (
    Date.parse(at) > 0 && html`<time class="muted" datetime=${at} title=${date(at)}>${prefix}${relative(at)}</time>`
  );
}
