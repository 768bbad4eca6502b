/** The declared devices of one site, each as served, down, or not served with the reason. */

import { count, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { picker, searchBox, searched } from "../parts/controls.js";
import { status } from "../parts/icons.js";
import { anchor, heading, note, prose, shortcut, withWholePorts } from "../parts/layout.js";
import { OPERATOR_READ } from "../parts/reads.js";
import { answered, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {DeviceReport, DeviceStatus} from "../../types/api.js" */
/** @import {Tone} from "../parts/icons.js" */

/** Each read asks the site's servers. */
const EVERY_MS = 10_000;
/** In the order of the table. @type {Record<string, Tone>} */
const TONES = { "not served": "warn", down: "bad", unknown: "unknown", served: "good" };

export function devices() {
  const feed = poll("operator/machines/devices", { site: parameter("site") }, { everyMs: EVERY_MS });
  return [
    heading("Devices", "The devices that an entry declares for a site, and whether its machines serve them."),
    answered(feed, OPERATOR_READ, overview),
  ];
}

/** @param {DeviceReport} report */
function overview({ Datacenter, Devices, Networks, Sites }) {
  if (!Sites.length) {
    const text = "A config entry of the kind devices declares those of one site.";
    return statePage("shield", "No devices are declared", text, shortcut(link("config-entries"), "Show the entries"));
  }
  /** @type {[string, string][]} */
  const sites = [...new Set([Datacenter, ...Sites])].map((name) => [name, name]);
  sites[0][0] = parameter("site"); // It is empty if the servers have chosen the site.
  const order = Object.keys(TONES);
  const rows = searched(Devices, (row) => [row.Name, row.Address, row.State].join(" "));
  rows.sort((a, b) => order.indexOf(a.State) - order.indexOf(b.State));
  const machines = Object.entries(Networks).map(([node, networks]) => `${node} may serve ${networks.join(", ")}.`);
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, addresses and states")} ${picker("Site", "site", sites)}
        <span class="muted" role="status">${count(rows.length, "device")}</span>
        ${shortcut(link("config-entries", { kind: "devices", name: Datacenter }), "Show the entry")}
      </header>
      ${table("Devices", rows, [
        { name: "Device", width: "20%", cell: (row) => nameCell(row, Datacenter) },
        { name: "Address", kind: "wide", width: "15%", cell: (row) => html`<span class="mono">${row.Address}</span>` },
        { name: "Ports", kind: "wide", width: "12%", cell: (row) => withWholePorts(row.Ports) },
        { name: "Machines", kind: "wide", width: "12%", cell: (row) => row.Nodes.join(", ") },
        { name: "State", width: "120px", cell: (row) => status(TONES[row.State] ?? "unknown", title(row.State)) },
        { name: "Reason", cell: (row) => prose(row.Reason) },
      ])}
      ${machines.length > 0 && note(machines.join(" "))}
    </section>`;
}

/** @param {DeviceStatus} row @param {string} dc */
function nameCell({ Name, Nodes }, dc) {
  return Nodes.length ? anchor(link("services", { dc, service: Name }), Name) : Name;
}
