/** The enrolled machines of all datacenters, including those whose access has ended. */

import { date, relative, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { parameter } from "../lib/route.js";
import { picker, searchBox, searched } from "../parts/controls.js";
import { AGENT_CHECK } from "../parts/health.js";
import { status } from "../parts/icons.js";
import { heading, notice } from "../parts/layout.js";
import { matrixFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {Check} from "../../types/consul.js" */
/** @import {Machine, MachineList} from "../../types/federation.js" */
/** @import {Feed} from "../lib/live.js" */

const KEY_CHARS = 16;
const STATES = ["active", "revoked", "replaced", "removed"];

export function machines() {
  return [
    heading("Machines", "Every machine that was enrolled, in all datacenters. Only active ones may connect."),
    answered(poll("operator/machines", { stale: 1 }, { everyMs: 3000 }), OPERATOR_READ, overview),
  ];
}

/** @param {MachineList} list */
function overview({ Machines, Managed, Complete }) {
  if (!Managed)
    return statePage("shield", "No machines are enrolled", "The servers do not manage the agents' certificates.");
  const state = parameter("state");
  /** @type {[string, string][]} */
  const states = STATES.map((name) => [name, title(name)]);
  const matching = searched(Machines, (row) => [nameOf(row), row.Invitation, ...row.Roles, ...row.Keys].join(" "));
  return html`
    ${!Complete && notice("warn", "Machines may be missing", "Upgrade the servers of all datacenters.")}
    <section class="card">
      <header class="filters">
        ${searchBox("Search machines")}
        ${picker("State", "state", [["", "All states"], ...states])}
      </header>
      ${table(
        "Machines",
        matching.filter((row) => !state || row.State === state),
        [
          { name: "Machine", cell: (row) => html`<div class="clipped" title=${nameOf(row)}>${nameOf(row)}</div>` },
          { name: "State", width: "190px", cell: stateOf },
          { name: "Roles", kind: "wide", cell: (row) => row.Roles.join(", ") },
          { name: "Key", kind: "wide", width: "170px", cell: key },
          { name: "Invitation", kind: "wide", cell: (row) => html`<span class="mono">${row.Invitation}</span>` },
          { name: "Enrolled", kind: "wide", cell: (row) => time(row.Enrolled) },
          { name: "Ended", kind: "wide", cell: (row) => time(row.Ended) },
        ],
      )}
    </section>`;
}

/**
 * An active machine is only allowed to connect, so it is green only if its leader now lists it as alive.
 * @param {Machine} machine
 */
function stateOf({ Datacenter, Node, State }) {
  if (State !== "active") return status(State === "revoked" ? "bad" : "unknown", title(State));
  const unchecked = status("unknown", "Active, not checked");
  const unreachable = status("bad", "Active, unreachable");
  const site = matrixFeed().value?.Datacenters.find(({ Name }) => Name === Datacenter);
  if (site?.View === "unreachable") return unreachable;
  if (site?.Servers.some((server) => server.Node === Node && server.State === "fails")) return unreachable;
  if (!site || site.View === "pending") return unchecked;
  const query = { dc: Datacenter, stale: 1, filter: `CheckID == ${AGENT_CHECK}` };
  /** @type {Feed<Check[]>} */
  const feed = poll("health/state/any", query, { everyMs: 5000 });
  if (!feed.value || feed.error || !feed.hasLeader || feed.answeredAtMs < feed.startedAtMs) return unchecked;
  const check = feed.value.find((each) => each.Node.toLowerCase() === Node);
  if (!check) return status("unknown", "Active, not seen");
  return check.Status === "passing" ? status("good", "Active") : unreachable;
}

/** @param {Machine} machine */
function nameOf({ Datacenter, Node }) {
  return `${Datacenter}/${Node}`;
}

/** @param {Machine} machine */
function key({ Keys }) {
  const shown = Keys[0].slice(0, KEY_CHARS) + (Keys.length > 1 ? ` and ${Keys.length - 1} more` : "");
  return html`<span class="mono" title=${Keys.join(" ")}>${shown}</span>`;
}

/** @param {string} at In RFC 3339, or empty. */
function time(at) {
  return at && html`<time class="muted" datetime=${at} title=${date(at)}>${relative(at)}</time>`;
}
