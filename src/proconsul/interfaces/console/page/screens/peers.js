/** The cluster peerings of a datacenter: what they share, what is wrong with them, and what to do. */

import { path, send } from "../lib/api.js";
import { count, date, relative, sentence, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { choose, linkWith, parameter } from "../lib/route.js";
import { button, chosenDatacenter, codeField, datacenterPicker, textField } from "../parts/controls.js";
import { copyable } from "../parts/copy.js";
import { confirmDeletion, openDialog, openResult } from "../parts/dialog.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { card, chips, facts, heading, prose, remedy } from "../parts/layout.js";
import { may } from "../parts/permissions.js";
import { peeringFeed } from "../parts/reads.js";
import { answered, chosenRow, missing, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {Finding, PeerRow, PeeringReport} from "../../types/api.js" */
/** @import {View} from "../lib/html.js" */

const READ = '`peering = "read"`';
const WRITE = '`peering = "write"`';
const NAMES_MAX = 40;
/** @type {Record<string, string>} */
const ROLES = { dialer: "We dial the peer", acceptor: "The peer dials us" };

export function peers() {
  const dc = chosenDatacenter();
  const tools = [
    datacenterPicker(),
    may("peering:write", "", dc) && [
      button("Use a token", () => establish(dc)),
      button("Generate a token", () => generateToken(dc), "primary"),
    ],
  ];
  return [
    heading("Peers", "Clusters of other owners, which see only the services that are exported to them.", tools),
    answered(peeringFeed(dc), READ, (report) => overview(report, dc)),
  ];
}

/** @param {PeeringReport} report @param {string} dc */
function overview({ Peers, Problems }, dc) {
  const chosen = chosenRow(
    Peers,
    parameter("peer"),
    Peers.find(({ Health }) => Health === "fails"),
  );
  const general = Problems.length > 0 && card("Needs attention", Problems.map(causeOf));
  if (!chosen && !parameter("peer"))
    return [general, statePage("peers", "No peers", "One side generates a token, and the other uses it.")];
  const name = (/** @type {PeerRow} */ row) => html`
    <a href=${linkWith({ peer: row.Name })} aria-current=${row === chosen}>${row.Name}</a>`;
  const list = table("Peers", Peers, [
    { name: "Peer", cell: name },
    { name: "State", cell: (row) => status(toneOf(row.Health), title(row.Problems[0]?.Cause ?? row.Health)) },
    { name: "Imported", kind: "wide", cell: (row) => count(row.Imported.length, "service") },
    { name: "Exported", kind: "wide", cell: (row) => count(row.Exported.length, "service") },
  ]);
  const shown = chosen ? details(chosen, dc) : missing("peer", parameter("peer"), { dc });
  return [Peers.length > 0 && html`<section class="card">${list}</section>`, shown, general];
}

/** @param {PeerRow} peer @param {string} dc */
function details(peer, dc) {
  const { Name, Role, Connected, Health, Since, LastHeartbeat, Addresses, TrustDomain } = peer;
  const renew = Role === "dialer" ? () => establish(dc, Name) : () => generateToken(dc, Name);
  const stream = Connected ? "Up" : Health === "fails" ? "Down" : "Not known";
  const content = [
    peer.Problems.map(causeOf),
    facts([
      ["Stream", Since ? `${stream} since ${date(Since)}` : stream],
      ["Last heartbeat", LastHeartbeat && relative(LastHeartbeat)],
      ["Direction", ROLES[Role]],
      ["Addresses", chips(Addresses)],
      ["Trust domain", TrustDomain && html`<div class="mono clipped">${TrustDomain}</div>`],
      ["Imported", chips(peer.Imported, NAMES_MAX) || "Nothing"],
      ["Exported", chips(peer.Exported, NAMES_MAX) || "Nothing"],
    ]),
  ];
  return card(
    Name,
    content,
    may("peering:write", "", dc) && [button("New token", renew), button("Delete", () => remove(dc, Name))],
  );
}

/** @param {Finding} problem */
function causeOf(problem) {
  return peerCause(problem, title(problem.Cause));
}

/** @param {Finding} problem @param {string} headline @param {View} [footer] */
export function peerCause({ Severity, Reason, Steps }, headline, footer) {
  return html`
    <details key=${headline} class="cause" open=${Severity !== "warning"}>
      <summary>${marked(Severity, headline)}</summary>
      <p>${prose(sentence(Reason))}</p>
      ${remedy(Steps)}
      ${footer}
    </details>`;
}

/** @param {string} name */
function nameField(name) {
  return textField("Our name for the peer", "PeerName", name, { required: true });
}

/** @param {string} dc */
function generateToken(dc, name = "") {
  openDialog({
    title: "Generate a peering token",
    content: () =>
      html`${nameField(name)}<p class="muted">It revokes this peer's earlier token, if that is unused.</p>`,
    verb: "Generate",
    rights: WRITE,
    async submit(fields) {
      const { PeeringToken } = await send("POST", "peering/token", { dc }, fields);
      openResult(`The token for ${fields.PeerName}`, () => [
        html`<p>Give it to the peer. It is a secret, and is shown only now.</p>`,
        copyable(PeeringToken),
      ]);
      return `Generated a token for ${fields.PeerName}.`;
    },
  });
}

/** @param {string} dc */
function establish(dc, name = "") {
  openDialog({
    title: "Use a peering token",
    content: () => [nameField(name), codeField("The token that the peer has generated", "PeeringToken", "", 8)],
    verb: "Establish",
    rights: WRITE,
    async submit({ PeerName, PeeringToken }) {
      await send("POST", "peering/establish", { dc }, { PeerName, PeeringToken: PeeringToken.trim() });
      return `Established the peering with ${PeerName}.`;
    },
  });
}

/** @param {string} dc @param {string} name */
function remove(dc, name) {
  const consequence =
    "All calls from and to the peer end, and its services are removed. Peering again takes a new token. " +
    "Its exports and intentions stay, and would apply to a new peer with this name. " +
    `To remove them too, run proconsul peering delete -purge -name ${name} in ${dc}.`;
  confirmDeletion(`the peering ${name}`, consequence, WRITE, () =>
    send("DELETE", path`peering/${name}`, { dc }).then(() => choose({ peer: "" })),
  );
}
