/** The record of connections through the SSH entrances of all datacenters, with its gaps and its export. */

import { request } from "../lib/api.js";
import { bytes, count, date, number } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll, refresh } from "../lib/live.js";
import { choose, parameter } from "../lib/route.js";
import { button, submitted, textField } from "../parts/controls.js";
import { announce, explained } from "../parts/dialog.js";
import { status } from "../parts/icons.js";
import { card, heading, note, notice, prose, withWholePorts } from "../parts/layout.js";
import { ACL_READ, OPERATOR_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {ConnectionEntry, ConnectionReport, EntranceEntry, ConnectionGap} from "../../types/api.js" */
/** @import {Tone} from "../parts/icons.js" */

const ENDPOINT = "entrance/connections";
const RIGHTS = `${OPERATOR_READ} and ${ACL_READ}`;
/** Each request goes to all datacenters. */
const EVERY_MS = 30_000;
/** The limit of the API. */
const EXPORT_ROWS_MAX = 10_000;
/** @type {Record<string, Tone>} */
const TONES = { answered: "good", "no answer": "warn", failed: "bad", refused: "bad" };

export function connections() {
  const feed = poll(ENDPOINT, query(), { everyMs: EVERY_MS });
  return [
    heading("Connections", "Who has reached which device through an SSH entrance, and when."),
    form(),
    answered(feed, RIGHTS, overview),
  ];
}

function query() {
  return {
    person: parameter("person"),
    target: parameter("target"),
    since: parameter("since") || "24h",
    until: parameter("until"),
  };
}

function form() {
  /** @param {SubmitEvent} event */
  function show(event) {
    const fields = Object.entries(submitted(event)).map(([name, value]) => [name, value.trim()]);
    choose(Object.fromEntries(fields));
    refresh();
  }
  const { person, target, since, until } = query();
  return html`
    <form class="card inline" onsubmit=${show}>
      ${textField("Person", "person", person, { hint: "Everybody" })}
      ${textField("Target", "target", target, { hint: "plc.factory1" })}
      ${textField("Since", "since", since, { hint: "720h, or 2027-01-03T22:00:00Z" })}
      ${textField("Until", "until", until, { hint: "Now" })}
      <button class="primary">Show</button>
    </form>`;
}

/** @param {ConnectionReport} report */
function overview({ Connections, Gaps, Entrances, Next, Note }) {
  const total = `${Next ? "The newest " : ""}${count(Connections.length, "connection")}`;
  const tools = [
    html`<span class="muted">${total}</span>`,
    button("Export CSV", () => download("csv")),
    button("Export JSON", () => download("json")),
  ];
  return [
    Gaps.length > 0 && notice("warn", "The record has gaps, in which connections may be missing", Gaps.map(gap)),
    card("Connections", [connectionTable(Connections), note(Note)], tools),
    card("Entrances", entranceTable(Entrances)),
  ];
}

/** @param {ConnectionGap} gap */
function gap({ Began, Until, Datacenter, Entrance, Person, Reason }) {
  const place = [Datacenter, Entrance].filter(Boolean).join("/");
  return html`<p>${Person && `${Person} at `}${place}, from ${date(Began)} to ${date(Until)}: ${Reason}</p>`;
}

/** @param {ConnectionEntry[]} rows */
function connectionTable(rows) {
  return table(
    "Connections",
    rows,
    [
      { name: "Began (UTC)", width: "clamp(100px, 12.5vw, 170px)", cell: (row) => moment(row.Began) },
      { name: "Ended", kind: "wide", width: "90px", cell: end },
      {
        name: "Person",
        cell: (row) => titled(row.Person, `${row.Person} as ${row.Identity}, with the key ${row.Key}`),
      },
      { name: "Target", cell: (row) => titled(row.Target) },
      { name: "Outcome", width: "max(110px, 18vw)", cell: outcome },
      { name: "Sent / received", kind: "wide", width: "120px", cell: sizes },
      {
        name: "From",
        kind: "wide",
        width: "clamp(100px, 10.5vw, 180px)",
        cell: (row) => titled(row.Address, `${row.Address}, through ${row.Datacenter}/${row.Entrance}`),
      },
    ],
    "No recorded connection matches.",
  );
}

/** Leaves out the date if it is that of the beginning. @param {ConnectionEntry} row */
function end({ Began, Ended, End }) {
  if (!Ended) return End;
  const [day, time] = moment(Ended).split(" ");
  return titled(Began.startsWith(day) ? time : moment(Ended), moment(Ended));
}

/** @param {ConnectionEntry} row */
function outcome({ Outcome, Reason }) {
  const state = status(TONES[Outcome] ?? "unknown", Outcome || "unknown");
  return html`<span title=${Reason}>${state}${Reason && [" (", prose(Reason), ")"]}</span>`;
}

/** @param {ConnectionEntry} row */
function sizes({ BytesSent, BytesReceived }) {
  return BytesSent !== null && BytesReceived !== null && `${bytes(BytesSent)} / ${bytes(BytesReceived)}`;
}

/** @param {EntranceEntry[]} rows */
function entranceTable(rows) {
  return table(
    "Entrances",
    rows,
    [
      { name: "Entrance", cell: (row) => `${row.Datacenter}/${row.Name}` },
      { name: "Reported until (UTC)", cell: (row) => moment(row.ReportedUntil) },
      { name: "Failed logins on these days", cell: (row) => number(row.FailedLogins) },
    ],
    "No entrance has reported. `proconsul setup -role ssh` makes a machine one.",
  );
}

/**
 * Saves what the agent sends, which has more rows than the screen.
 * @param {"csv" | "json"} format
 */
async function download(format) {
  try {
    const { text } = await request("GET", ENDPOINT, { ...query(), format, limit: EXPORT_ROWS_MAX });
    const href = URL.createObjectURL(new Blob([text]));
    Object.assign(document.createElement("a"), { href, download: `connections.${format}` }).click();
    URL.revokeObjectURL(href);
    announce(`An export has up to ${number(EXPORT_ROWS_MAX)} rows. The command \`people connections\` has all.`);
  } catch (error) {
    announce(explained(error, RIGHTS));
  }
}

/** @param {string} text */
function titled(text, title = text) {
  return html`<span title=${title}>${withWholePorts(text)}</span>`;
}

/** @param {string} time RFC 3339 in UTC */
function moment(time) {
  return time.replace("T", " ").replace("Z", "");
}
