/** What is wrong in the federation: each cause once, with its symptoms and the services that it affects. */

import { count, someNames, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { link } from "../lib/route.js";
import { marked, status } from "../parts/icons.js";
import { anchor, card, chips, note, notice, prose, rawError, remedy } from "../parts/layout.js";
import { peeringFeed } from "../parts/reads.js";
import { peerCause } from "./peers.js";

/** @import {Impact, MatrixReport, RootCause} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const CAUSES_MAX = 30;
/** Finding the affected services reads all catalogs, so it is done only for the most urgent causes. */
const DETAILED_MAX = 3;
const SERVICES_MAX = 10;
const CALLS_MAX = 4;
const IMPACT_MS = 15_000;
const FEW_LINKS_MAX = 12;

/** @type {Map<string, {links: string[], atMs: number}>} By the ID of a cause. */
const asked = new Map();

/** The ID of the cause that was opened last, which also shows its affected services. */
let opened = "";

/** @param {MatrixReport} matrix */
export function causes({ Causes, Datacenters, State }, detailedMax = DETAILED_MAX) {
  const peered = Datacenters.filter(({ HasPeers }) => HasPeers).map(({ Name }) => Name);
  const ofPeers = peered.flatMap(peerCauses);
  if (Causes.length || ofPeers.length) {
    const total = html`<span class="muted" role="status">${count(Causes.length + ofPeers.length, "cause")}</span>`;
    const shown = Causes.slice(0, CAUSES_MAX).map((each, at) => cause(each, at < detailedMax));
    const rest = Causes.length > CAUSES_MAX && note("`proconsul federation status -matrix` lists all causes.");
    return card("Needs attention", [shown, ofPeers.slice(0, CAUSES_MAX), rest], total);
  }
  const silent = Datacenters.filter(({ View }) => View === "pending").map(({ Name }) => Name);
  if (silent.length) return notice("unknown", "Measuring…", `Waiting for ${someNames(silent)}.`);
  if (State !== "works") return notice("unknown", "No problem is known", "Some links cannot be measured.");
  const unchecked = peered.filter((dc) => !peeringFeed(dc).value).join(", ");
  if (unchecked) return notice("unknown", "No problem is known", `The peers of ${unchecked} have not been checked.`);
  const servers = anchor(link("servers"), "Servers");
  return notice("good", "All servers, gateways and links work", html`For disks and snapshots, see ${servers}.`);
}

/**
 * Returns the first cause of each peering that does not work. Warnings are only on the screen Peers.
 * @param {string} dc
 */
function peerCauses(dc) {
  return (peeringFeed(dc).value?.Peers ?? []).flatMap(({ Name, Problems }) => {
    const problem = Problems.find(({ Severity }) => Severity !== "warning");
    const footer = html`<p>${anchor(link("peers", { dc, peer: Name }), "Show the peer")}</p>`;
    return problem ? [peerCause(problem, `Peer ${Name} of ${dc}: ${title(problem.Cause)}`, footer)] : [];
  });
}

/** @param {RootCause} cause @param {boolean} isDetailed */
function cause({ ID, Title, State, Problem, Symptoms, Links }, isDetailed) {
  /** @param {ToggleEvent} event */
  function toggle({ newState }) {
    if (newState === "open") opened = ID;
    else if (opened === ID) opened = "";
  }
  const [from, to] = Links[0]?.split("/") ?? [];
  return html`
    <details key=${ID} class="cause" open=${isDetailed} ontoggle=${toggle}>
      <summary>${marked(State === "works" ? "note" : State, Title)}</summary>
      <p>${prose(Problem.Reason)}</p>
      ${remedy(Problem.Steps)}
      ${Symptoms.length > 0 && html`<p>${chips(Symptoms, 6)}</p>`}
      ${Links.length > 0 && (isDetailed || ID === opened) && html`<div class="impact">${impact(steady(ID, Links))}</div>`}
      ${!Links.length && State === "degraded" && html`<p class="muted">${Problem.Cause === "detour" ? "Calls arrive, except in the gateway mode remote." : "It cuts no link between datacenters."}</p>`}
      <p>
        ${from && [anchor(link("path-test", { from, to }), "Test the path"), " · "]}
        ${anchor(link("history"), "When did it begin?")}
      </p>
    </details>`;
}

/**
 * Keeps a long list of links for a while. It grows with each spoke's report, and each new list reads all catalogs.
 * @param {string} id
 * @param {string[]} links
 */
function steady(id, links) {
  const last = asked.get(id);
  if (last && links.length > FEW_LINKS_MAX && Date.now() - last.atMs < IMPACT_MS) return last.links;
  asked.set(id, { links, atMs: Date.now() });
  return links;
}

/** @param {string[]} links */
function impact(links) {
  /** @type {Feed<Impact>} */
  const { value, error } = poll("internal/federation/impact", { links: links.join(",") }, { everyMs: IMPACT_MS });
  if (!value) return error ? ["The affected services are not known.", rawError(error)] : "Finding affected services…";
  const { Services, Calls, Gaps } = value;
  const groups = Map.groupBy(Services, (row) => `${row.RemainsIn.length ? "Also" : "Not"} available elsewhere`);
  const places = [...new Set(Services.map(({ Datacenter }) => Datacenter))].sort();
  const amount = count(new Set(Services.map(({ Name }) => Name)).size, "service");
  const silent = new Set(
    Gaps.filter((gap) => !["denied", "offline"].includes(gap.Cause)).map(({ Datacenter }) => Datacenter),
  );
  return html`
    <b>${Services.length ? `Affects ${amount} in ${someNames(places)}` : "No affected service is known"}</b>
    ${[...groups].map(([label, rows]) => html`<div><p class="muted">${label}</p>${serviceLinks(rows)}</div>`)}
    ${Calls.length > 0 && html`<div><p class="muted">Calls on this route</p>${Calls.slice(0, CALLS_MAX).map(call)}</div>`}
    ${Calls.length > CALLS_MAX && html`<p class="muted">and ${Calls.length - CALLS_MAX} more</p>`}
    ${silent.size > 0 && html`<p class="muted">Calls from ${someNames([...silent])} are not known.</p>`}
    ${Gaps.some((gap) => gap.Cause === "denied") && html`<p class="muted">Your token may not see all of them.</p>`}`;
}

/** @param {Impact["Services"]} rows */
function serviceLinks(rows) {
  const names = [...new Set(rows.map(({ Name }) => Name))];
  const tone = rows[0].RemainsIn.length ? "unknown" : "bad";
  const chip = (/** @type {string} */ service) =>
    html`<a class="chip ${tone}" href=${link("services", { service })}>${service}</a>`;
  return html`
    <span class="chips">
      ${names.slice(0, SERVICES_MAX).map(chip)}
      ${names.length > SERVICES_MAX && anchor(link("services", { in: rows[0].Datacenter }), `+${names.length - SERVICES_MAX}`)}
    </span>`;
}

/** @param {Impact["Calls"][number]} call */
function call({ Source, Datacenter, Destination, FailsOverTo }) {
  const outcome = FailsOverTo ? `fails over to ${FailsOverTo}` : "no failover";
  const text = html`${Source} → ${Destination}<span class="muted"> from ${Datacenter}, ${outcome}</span>`;
  return html`<div>${status(FailsOverTo ? "warn" : "bad", text)}</div>`;
}
