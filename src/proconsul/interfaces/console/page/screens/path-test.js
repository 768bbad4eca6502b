/** The path test: follows a connection hop by hop, from the place where the traffic would start. */

import { relative, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll, refresh } from "../lib/live.js";
import { choose, parameter } from "../lib/route.js";
import { chosenDatacenter, datacenterNames, selectField, submitted, textField } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { heading, note, notice, prose, remedy } from "../parts/layout.js";
import { matrixFeed, OPERATOR_READ, servicesFeed } from "../parts/reads.js";
import { answered, statePage } from "../parts/states.js";

/** @import {CallExplanation, CallPath, Hop} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */
/** @import {Option} from "../parts/controls.js" */
/** @typedef {{kind: string, name: string, datacenter: string}} End */

const SUGGESTIONS_MAX = 50;
/** @type {Option[]} */
const KINDS = [
  ["", "Datacenter"],
  ["server", "Server"],
  ["service", "Service"],
];
/** @type {Record<string, string>} */
const VERDICTS = {
  works: "reaches",
  fails: "does not reach",
  depends: "sometimes reaches",
  unknown: "may or may not reach",
};
/** @type {Record<string, string>} */
const ROLES = { skipped: "skipped by failover", standby: "standby", extra: "also tried" };
/** @type {Record<string, string>} The roles of paths that take no calls on purpose. */
const UNUSED = { absent: "it runs elsewhere", drained: "it is drained" };

/** @type {{ends: string, from: End, to: End} | undefined} The form, which starts anew with each address. */
let draft;

export function pathTest() {
  const [from, to] = [parameter("from"), parameter("to")];
  const here = chosenDatacenter();
  const there = datacenterNames().find((name) => name !== here) ?? here;
  const ends = `${from || here} ${to || there}`;
  if (draft?.ends !== ends) draft = { ends, from: parseEnd(from || here), to: parseEnd(to || there) };
  const invitation = "The test opens new connections, and reports each hop: DNS, TCP, TLS, RPC and rights.";
  return [
    heading("Path test", "Follow a connection hop by hop, from where the traffic would start."),
    form(draft.from, draft.to),
    from && to ? result(from, to) : statePage("path", "Choose two ends", invitation),
  ];
}

/**
 * Reads `dc2`, `server:s1@dc2` or `service:web`.
 * @param {string} text
 * @returns {End}
 */
function parseEnd(text) {
  const parts = /^(server|service):(.*?)(?:@([^@]*))?$/.exec(text);
  if (!parts) return { kind: "", name: "", datacenter: text };
  return { kind: parts[1], name: parts[2], datacenter: parts[3] ?? "" };
}

/** @param {End} end */
function endText({ kind, name, datacenter }) {
  if (!kind) return datacenter || chosenDatacenter();
  return datacenter ? `${kind}:${name}@${datacenter}` : `${kind}:${name}`;
}

/** @param {End} from @param {End} to */
function form(from, to) {
  /** @param {SubmitEvent} event */
  function run(event) {
    submitted(event);
    choose({ from: endText(from), to: endText(to) });
    refresh();
  }
  return html`
    <form class="card inline" onsubmit=${run}>
      ${endFields("From", from)}
      ${endFields("To", to)}
      <button class="primary">Run the test</button>
    </form>`;
}

/** @param {string} label @param {End} end */
function endFields(label, end) {
  /** @param {{target: HTMLInputElement}} event */
  const change = ({ target }) => Object.assign(end, { [target.name]: target.value });
  /** @type {Option[]} */
  const places = end.kind === "service" ? [["", "Automatic"], ...datacenterNames()] : datacenterNames();
  const place = end.datacenter || (end.kind === "service" ? "" : chosenDatacenter());
  return html`
    <fieldset aria-label=${label} oninput=${change}>
      ${selectField(label, "kind", KINDS, end.kind)}
      ${end.kind && textField("Name", "name", end.name, { required: true, list: `names-${label}` })}
      ${selectField(end.kind ? "In" : "Name", "datacenter", places, place)}
      <datalist id="names-${label}">${suggestions(end).map((name) => html`<option value=${name} />`)}</datalist>
    </fieldset>`;
}

/** @param {End} end */
function suggestions({ kind, name, datacenter }) {
  if (kind === "server") {
    const found = matrixFeed().value?.Datacenters.find(({ Name }) => Name === datacenter);
    return found?.Servers.map(({ Node }) => Node) ?? [];
  }
  const services = (kind && servicesFeed().value?.Services) || [];
  return services
    .map(({ Name }) => Name)
    .filter((known) => known.includes(name))
    .slice(0, SUGGESTIONS_MAX);
}

/** @param {string} from @param {string} to */
function result(from, to) {
  const feed = poll("internal/federation/test", { from, to }, { everyMs: Infinity });
  const [source, destination] = [from, to].map(parseEnd).map((end) => end.name || end.datacenter);
  return pathReport(feed, OPERATOR_READ, source, destination);
}

/**
 * Shows the verdict and the hops of a test.
 * @param {Feed<CallExplanation>} feed
 * @param {string} rights The rules that the test needs.
 * @param {string} source
 * @param {string} destination
 */
export function pathReport(feed, rights, source, destination) {
  return answered(feed, rights, ({ Verdict, Problem, Paths, Caveat, Assumption }) => {
    const details = Problem
      ? [prose(Problem.Reason), remedy(Problem.Steps)]
      : [`Tested ${relative(feed.answeredAtMs)}. `, prose(Caveat)];
    const unused = Paths.filter(({ Role }) => UNUSED[Role]);
    const verdict = `${source} ${VERDICTS[Verdict]} ${destination}`;
    const tone = Assumption && Verdict === "works" ? "warn" : toneOf(Verdict);
    return [
      notice(tone, Assumption ? [prose(Assumption), ` With it, ${verdict}`] : verdict, details),
      Paths.filter(({ Role }) => !UNUSED[Role]).map((path, at) => pathCard(path, at, Problem, Assumption !== "")),
      unused.length > 0 &&
        note(`Not used: ${unused.map(({ Target, Role }) => `${Target} (${UNUSED[Role]})`).join(", ")}.`),
    ];
  });
}

/**
 * @param {CallPath} path
 * @param {number} position
 * @param {Hop | null} problem Its remedy is shown above.
 * @param {boolean} isAssumed True if the verdict holds only under the report's assumption.
 */
function pathCard({ Target, Verdict, Role, Hops }, position, problem, isAssumed) {
  const isDoubtful = isAssumed && Verdict === "works";
  return html`
    <details class="card" open=${position === 0 || (Role === "used" && Verdict !== "works")}>
      <summary>
        <h2>To ${Target}</h2>
        ${ROLES[Role] && html`<span class="chip">${ROLES[Role]}</span>`}
        ${isDoubtful ? status("warn", "Only with connect dial") : status(toneOf(Verdict), title(Verdict))}
      </summary>
      <ol class="hops">${Hops.map((step) => hop(step, problem))}</ol>
    </details>`;
}

/** @param {Hop} step @param {Hop | null} problem */
function hop({ Hop, Datacenter, Verdict, Reason, Steps, Details }, problem) {
  return html`
    <li>
      <strong>${marked(Verdict, title(Hop))}</strong>
      <div>
        <p>${prose(Reason)}</p>
        ${Details.map((line) => html`<p class="muted mono">${line}</p>`)}
        ${JSON.stringify(Steps) !== JSON.stringify(problem?.Steps) && remedy(Steps)}
      </div>
      <span class="muted wide">${Datacenter}</span>
    </li>`;
}
