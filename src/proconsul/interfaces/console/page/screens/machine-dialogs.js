/** Invites and revokes machines, as `federation invite` and `machines revoke` do. */

import { ApiError, send } from "../lib/api.js";
import { askFirst } from "../lib/doubts.js";
import { redraw } from "../lib/draw.js";
import { count, date, someNames } from "../lib/format.js";
import { html } from "../lib/html.js";
import { parseDuration } from "../lib/input.js";
import { chosenDatacenter, datacenterNames, selectField, textField } from "../parts/controls.js";
import { copyable } from "../parts/copy.js";
import { explained, openDialog, openResult } from "../parts/dialog.js";
import { notice, prose } from "../parts/layout.js";
import { loading } from "../parts/states.js";
import { listed } from "./grants.js";

/** @import {CreatedInvitation, MachineSummary, RevocationReport} from "../../types/api.js" */
/** @import {Query} from "../lib/api.js" */

const WRITE = '`operator = "write"` and `acl = "write"`';
/** @type {[string, string][]} */
const ROLES = [
  ["client", "Client, which runs services"],
  ["server,gateway", "Server and gateway"],
  ["server", "Server"],
  ["gateway", "Gateway"],
  ["edge", "Edge, which serves web sites"],
  ["ssh", "SSH entrance, by which people come in"],
];
/** @type {[string, string][]} */
const TRUST = [
  ["", "Not stated, as for an existing site"],
  ["branch", "Branch (-branch), which can harm only itself"],
  ["full", "Full member (-full), which gets all secrets"],
];

export function invite() {
  openDialog({
    title: "Invite a machine",
    verb: "Invite",
    rights: WRITE,
    content: () => html`
      ${textField("Datacenter, existing or new", "Datacenter", chosenDatacenter(), { required: true, list: "sites" })}
      <datalist id="sites">${datacenterNames().map((name) => html`<option value=${name} />`)}</datalist>
      ${selectField("Trust in a new site", "Trust", TRUST)}
      ${selectField("Role", "Roles", ROLES)}
      ${textField("Services that it may run", "Services", "", { hint: "Such as web, api" })}
      <details>
        <summary>More options</summary>
        <div class="stack">
          ${textField("Networks of declared devices that it serves", "Devices", "", { hint: "192.168.1.0/24" })}
          ${textField("Valid for", "TTL", "", { hint: "1h" })}
          ${textField("Number of machines", "Uses", "", { hint: "1, or 5 for a full member's servers" })}
          ${textField("Servers that a new datacenter waits for", "Servers", "", { hint: "1" })}
          ${checkbox("Spoke", "The datacenter is a spoke, which dials only the relays")}
          ${checkbox("OutboundOnly", "The datacenter is outbound-only, and needs no inbound port")}
          ${checkbox("OftenOffline", "The datacenter is often offline, which is no fault")}
        </div>
      </details>`,
    async submit(fields) {
      const options = {
        Datacenter: fields.Datacenter.trim(),
        Roles: listed(fields.Roles),
        Services: listed(fields.Services),
        DeviceNetworks: fields.Devices.trim() ? listed(fields.Devices) : undefined,
        TTL: parseDuration(fields.TTL, "Valid for", { mayBeEndless: false, startsNow: true }),
        Uses: amount(fields.Uses, "machines"),
        Servers: amount(fields.Servers, "servers"),
        Spoke: Boolean(fields.Spoke),
        Branch: fields.Trust === "branch" || undefined,
        Full: fields.Trust === "full" || undefined,
        OutboundOnly: Boolean(fields.OutboundOnly) || undefined,
        OftenOffline: Boolean(fields.OftenOffline) || undefined,
      };
      await checkSite(options.Datacenter, fields.Trust);
      /** @type {CreatedInvitation} */
      const invitation = await send("PUT", "operator/federation/invitation", {}, options);
      // Operators paste the line into a terminal of root.
      if (!/^[\w=-]+$/.test(invitation.Line)) throw new Error("The servers have sent an invalid invitation.");
      openResult(`Invitation to ${invitation.Datacenter}`, () => instructions(invitation, options.Roles));
      return `Created the invitation ${invitation.ID}.`;
    },
  });
}

/**
 * An invitation to a mistyped name would add a datacenter. So a new one needs its trust, and a confirmation.
 * @param {string} name
 * @param {string} trust
 */
async function checkSite(name, trust) {
  /** @type {string[]} */
  const known = await send("GET", "catalog/datacenters");
  if (known.includes(name)) return;
  const unknown = `No datacenter ${name} is known, only ${someNames(known.toSorted())}.`;
  if (!trust) throw new Error(`${unknown} Correct the name, or choose the trust in a new site.`);
  const role =
    trust === "full" ? "a full member, whose servers get all secrets, including the management token" : "a branch";
  askFirst(`${unknown} This invites it as ${role}.`);
}

/**
 * Shows how to join. The secret is not part of the command, where the shell's history and `ps` would show it.
 * @param {CreatedInvitation} invitation
 * @param {string[]} roles
 */
function instructions({ ID, Line, Uses, Expires, Services, Warnings, New, Trust, Description }, roles) {
  return html`
    ${notice(New || !Trust ? "warn" : "good", prose(Description))}
    ${Warnings?.map((warning) => notice("warn", prose(warning)))}
    <p>Install proconsul on the machine, and run this as root:</p>
    ${copyable(`proconsul setup -join - -role ${roles.join(" -role ")}`)}
    <p>Then paste this line. It is a secret, and is shown only now.</p>
    ${copyable(Line)}
    <p class="muted">
      It admits ${count(Uses, "machine")}${Services?.length ? ` for ${Services.join(", ")}` : ""} until ${date(Expires)}.
      To cancel it, run <code>proconsul federation revoke ${ID}</code>.
    </p>`;
}

/** Returns undefined for an empty field. @param {string} text @param {string} things */
function amount(text, things) {
  if (!/^\d{0,9}$/.test(text.trim())) throw new Error(`The number of ${things} must be a whole number.`);
  return text.trim() ? Number(text) : undefined;
}

/** @param {string} name @param {string} label */
function checkbox(name, label) {
  return html`<label class="checkbox"><input type="checkbox" name=${name} />${label}</label>`;
}

/** @param {Query} query @returns {Promise<RevocationReport>} */
function requestRevocation(query) {
  return send("PUT", "operator/machines/revoke", query);
}

/**
 * Asks for confirmation. Force is offered only if a dry run says that the datacenter needs the machine.
 * @param {MachineSummary} machine
 */
export function revoke(machine) {
  const node = `${machine.Datacenter}/${machine.Node}`;
  /** @type {import("../lib/html.js").View} */
  let objection = loading();
  requestRevocation({ node, key: machine.Keys[0], "dry-run": "true" })
    .then(() => (objection = ""))
    .catch((error) => {
      const force = error.status === 409 && checkbox("force", "Revoke it nevertheless, as with -force");
      objection = [notice("warn", prose(explained(error, WRITE))), force];
    })
    .finally(redraw);
  openDialog({
    title: `Revoke ${node}?`,
    verb: "Revoke",
    destroys: true,
    rights: WRITE,
    content: () => html`
      <p>Its connections and tokens end, and its services get no more calls. To return, it needs a new invitation.</p>
      ${textField("Type its name to confirm", "name", "", { required: true, hint: machine.Node })}
      ${machine.Invitation && checkbox("keep", "Leave its invitation open for other machines")}
      ${objection}`,
    async submit({ name, keep, force }) {
      if (![machine.Node, node].includes(name.trim())) throw new Error(`Type ${machine.Node} to revoke it.`);
      const query = { node, force: force && "true", "keep-invitation": keep && "true" };
      // A request with a key would skip the agent's refusal to revoke itself, so the key is compared first.
      const holder = (await requestRevocation({ ...query, "dry-run": "true" })).Machine;
      if (!holder?.Keys.includes(machine.Keys[0])) throw new Error("Another machine has this name by now.");
      return commit(query);
    },
  });
}

/**
 * Revokes, and shows the report. It may be repeated, to learn which datacenters have confirmed since.
 * @param {Query} query
 * @returns {Promise<string>}
 */
async function commit(query) {
  const report = await requestRevocation(query).catch((error) => {
    if (!(error instanceof ApiError) || error.status < 500) throw error;
    throw new Error(`${error.message}. It may have been revoked nevertheless. Repeat this to find out.`);
  });
  const title = `Revoked ${query.node}`;
  const content = () => outcome(report);
  const submit = () => commit({ ...query, key: report.Machine?.Keys[0] });
  if (Object.keys(report.Unconfirmed ?? {}).length)
    openDialog({ title, content, submit, verb: "Check again", exit: "Close" });
  else openResult(title, content);
  return `${title}.`;
}

/** @param {RevocationReport} report */
function outcome({ Confirmed, Unconfirmed, ClosedInvitation, Exposures }) {
  return html`
    ${notice("good", `Arrived in ${Confirmed.join(", ") || "no datacenter"}`, ClosedInvitation && `The invitation ${ClosedInvitation} is closed.`)}
    ${Object.entries(Unconfirmed ?? {}).map(([name, reason]) =>
      notice("warn", `Not yet in ${name}`, `The machine can connect there until the next contact: ${reason}`),
    )}
    <p>Erase the machine. If you cannot trust that, it keeps:</p>
    ${Exposures.map(({ Description, Commands }, at) => html`<div><p>${at + 1}. ${prose(Description)}</p>${Commands.map(copyable)}</div>`)}`;
}
