/** The sessions of a datacenter, which own the locks on keys. */

import { path, send } from "../lib/api.js";
import { count } from "../lib/format.js";
import { html } from "../lib/html.js";
import { parseDuration } from "../lib/input.js";
import { poll, watch } from "../lib/live.js";
import { link } from "../lib/route.js";
import {
  button,
  chosenDatacenter,
  datacenterPicker,
  searchBox,
  searched,
  selectField,
  textField,
} from "../parts/controls.js";
import { confirmDeletion, openDialog } from "../parts/dialog.js";
import { anchor, chips, heading } from "../parts/layout.js";
import { may, mayAny } from "../parts/permissions.js";
import { answered, empty } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {HealthCheck, Session} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const READ = "`session:read`";
const WRITE = "`session:write` for the node";

export function sessions() {
  const dc = chosenDatacenter();
  /** @type {Feed<Session[]>} */
  const feed = watch("session/list", { dc });
  const tools = [
    datacenterPicker(),
    mayAny("session:write", dc) && button("New session", () => newSession(dc), "primary"),
  ];
  return [
    heading("Sessions", "The owners of locks. A session ends with its checks or its time to live.", tools),
    answered(feed, READ, (all) =>
      all.length ? sessionList(all, dc) : empty("sessions", "Nobody holds a lock here.", READ),
    ),
  ];
}

/** @param {Session[]} all @param {string} dc */
function sessionList(all, dc) {
  const rows = searched(all, (row) => `${row.ID} ${row.Name} ${row.Node}`);
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, IDs and nodes")}
        <span class="muted" role="status">${count(rows.length, "session")}</span>
      </header>
      ${table("Sessions", rows, [
        { name: "Name", cell: (row) => row.Name || "(no name)" },
        { name: "ID", kind: "wide", width: "28%", cell: (row) => html`<span class="mono">${row.ID}</span>` },
        { name: "Node", cell: ({ Node }) => anchor(link("nodes", { dc, node: Node }), Node) },
        { name: "Time to live", kind: "wide", cell: (row) => row.TTL || "Unlimited" },
        { name: "Checks", kind: "wide", cell: checks },
        {
          name: "Actions",
          kind: "actions",
          width: "90px",
          cell: (row) => may("session:write", row.Node, dc) && button("Delete", () => destroy(row, dc)),
        },
      ])}
    </section>`;
}

/** @param {Session} session */
function checks({ NodeChecks, ServiceChecks }) {
  return chips([...(NodeChecks ?? []), ...(ServiceChecks ?? []).map(({ ID }) => ID)], 2);
}

/** @param {Session} session @param {string} dc */
function destroy({ ID, Name, Behavior }, dc) {
  const consequence = Behavior === "delete" ? "The keys that it has locked are deleted." : "Its locks are released.";
  confirmDeletion(`the session ${Name || ID}`, consequence, WRITE, () =>
    send("PUT", path`session/destroy/${ID}`, { dc }),
  );
}

/** @param {string} dc */
function newSession(dc) {
  openDialog({
    title: `New session in ${dc}`,
    content: () => sessionFields(dc),
    rights: WRITE,
    submit: async (fields) => `Created the session ${await createSession(fields, dc)}.`,
  });
}

/**
 * The fields for `createSession`. Only nodes with a living agent can have a session.
 * @param {string} dc
 */
export function sessionFields(dc) {
  /** @type {Feed<HealthCheck[]>} */
  const feed = poll("health/state/passing", { dc, filter: "CheckID == serfHealth" }, { everyMs: 30_000 });
  const living = feed.value?.map(({ Node }) => Node).filter((node) => may("session:write", node, dc)) ?? [];
  return [
    textField("Name of the session", "Name", "console"),
    selectField("Node", "Node", living.length ? living : [["", "This agent's node"]]),
    textField("Time to live", "TTL", "15m", { hint: "Unlimited" }),
  ];
}

/**
 * Returns the ID of a new session.
 * @param {Record<string, string>} fields
 * @param {string} dc
 * @returns {Promise<string>}
 */
export async function createSession({ Name, Node, TTL }, dc) {
  const created = await send(
    "PUT",
    "session/create",
    { dc },
    { Name, Node: Node || undefined, TTL: parseDuration(TTL, "Time to live") },
  );
  return created.ID;
}
