/** What the sites find out about themselves: the faults of their applications, and all other findings. */

import { count, someNames, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/route.js";
import { marked } from "../parts/icons.js";
import { anchor, card, notice, prose, rawError, remedy, shortcut } from "../parts/layout.js";

/** @import {Finding, FindingsReport, MatrixDatacenter, MatrixReport} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const GROUPS_MAX = 20;
const SITES_MAX = 12;
const WORST_FIRST = ["critical", "unknown", "warning", "note"];
/** @type {Record<string, string>} What a cause means for the service that it names. */
const EFFECTS = {
  "service-down": "is down",
  "service-missing": "is not found where its callers look for it",
  "service-failed-over": "has failed over",
  "service-unhealthy": "has no healthy instance",
};

/**
 * Says what is wrong for applications. It is green only if every site that should be online has reported.
 * @param {Feed<FindingsReport>} feed
 * @param {MatrixReport} matrix
 */
export function applications({ value, error }, matrix) {
  if (error) return notice("unknown", "It is not known whether the applications work", rawError(error));
  if (!value) return notice("unknown", "Checking the applications…");
  const found = value.Sites.flatMap(({ Findings }) => Findings).filter(({ Part }) => Part === "services");
  const cut = matrix.Causes.filter(({ State, Links }) => State === "fails" && Links.length);
  const checked = new Set(value.Sites.filter(({ Reports }) => Reports).map(({ Name }) => Name));
  // The fault of a link, or a difference between its ends, belongs to no single datacenter.
  const explained = new Set(
    cut.flatMap(({ Problem, Links }) => Problem.Datacenter || Links.flatMap((ends) => ends.split("/"))),
  );
  const unchecked = matrix.Datacenters.filter(
    ({ Name, State }) => State !== "offline" && !checked.has(Name) && !explained.has(Name),
  ).map(({ Name }) => Name);
  const scope = `Checked in ${count(checked.size, "datacenter")}.`;
  if (!found.length && !cut.length) {
    if (unchecked.length) return notice("unknown", `The services of ${someNames(unchecked)} are not known`, scope);
    return notice("good", "Every called service has a healthy instance", scope);
  }
  const [failing, others] = [true, false].map((wanted) =>
    found.filter(({ Severity }) => (Severity === "critical") === wanted),
  );
  const rows = [
    groups(failing, 1),
    explained.size > 0 && siteRow("critical", "Calls may fail, because links are broken at", [...explained]),
    unchecked.length > 0 && siteRow("unknown", "The services are not known in", unchecked),
    groups(others, 0),
  ];
  return card("Applications", rows, html`<span class="muted">${scope}</span>`);
}

/**
 * Lists the findings about machines and servers that the causes of the matrix do not have.
 * @param {FindingsReport | undefined} report
 * @param {MatrixReport} matrix
 */
export function otherFindings(report, { Causes }) {
  const known = new Set(Causes.map(({ Problem }) => `${Problem.Cause} ${Problem.Datacenter}`));
  const found = (report?.Sites ?? [])
    .flatMap(({ Reports, Findings }) => (Reports ? Findings : []))
    .filter(({ Part, Severity }) => Part !== "services" && Severity !== "note")
    .filter(({ Cause, Datacenter }) => !known.has(`${Cause} ${Datacenter}`));
  return found.length > 0 && card("Reported by the sites", groups(found, 0));
}

/**
 * Lists what one datacenter has reported.
 * @param {FindingsReport | undefined} report
 * @param {string} name
 */
export function findingsOf(report, name) {
  const site = report?.Sites.find(({ Name }) => Name === name);
  return site?.Reports && groups(site.Findings, 1);
}

/**
 * Returns the matrix in which no datacenter looks better than its own findings say.
 * @param {MatrixReport} matrix
 * @param {FindingsReport | undefined} report
 * @returns {MatrixReport}
 */
export function withFindings(matrix, report) {
  /** @type {Record<string, MatrixDatacenter["State"]>} */
  const states = { critical: "fails", warning: "degraded", unknown: "unknown" };
  const sites = new Map(report?.Sites.map((site) => [site.Name, site]));
  /** @param {MatrixDatacenter} datacenter */
  function rated(datacenter) {
    const { Severity, Findings = [] } = sites.get(datacenter.Name) ?? {};
    const State = states[Severity ?? ""];
    const isWorse = datacenter.State === "works" || (State === "fails" && datacenter.State === "degraded");
    const Problem = Findings.find((finding) => finding.Severity === Severity) ?? null;
    return State && isWorse ? { ...datacenter, State, Problem } : datacenter;
  }
  return { ...matrix, Datacenters: matrix.Datacenters.map(rated) };
}

/**
 * Returns "till is down" or "Disk low".
 * @param {Finding} finding
 */
export function headline({ Cause, Kind, Name }) {
  if (Object.hasOwn(EFFECTS, Cause)) return `${Name || "A service"} ${EFFECTS[Cause]}`;
  return Kind === "service" && Name ? `${title(Cause)}: ${Name}` : title(Cause);
}

/**
 * Shows each cause once for each service, with all its datacenters. The worst and widest come first.
 * @param {Finding[]} findings
 * @param {number} openMax
 */
function groups(findings, openMax) {
  const rank = (/** @type {Finding[]} */ [{ Severity }]) => WORST_FIRST.indexOf(Severity ?? "");
  const alike = Map.groupBy(findings, (finding) => `${finding.Severity} ${headline(finding)}`);
  const all = [...alike].sort(([, a], [, b]) => rank(a) - rank(b) || b.length - a.length);
  return [
    all.slice(0, GROUPS_MAX).map(([key, group], at) => groupView(key, group, at < openMax)),
    all.length > GROUPS_MAX && html`<p class="padded muted">and ${all.length - GROUPS_MAX} more</p>`,
  ];
}

/** @param {string} key @param {Finding[]} group @param {boolean} isOpen */
function groupView(key, group, isOpen) {
  const [first] = group;
  const { Severity, Datacenter, Kind, Name, Reason, Steps } = first;
  const sites = [...new Set(group.map((finding) => finding.Datacenter))];
  const isService = Kind === "service" && Name !== "";
  return html`
    <details key=${key} class="finding" open=${isOpen}>
      <summary>${marked(Severity, `${headline(first)} in ${someNames(sites, 3)}`)}</summary>
      <p>${sites.length > 1 && html`<b>${Datacenter}: </b>`}${prose(Reason)}</p>
      ${remedy(Steps)}
      ${sites.length > 1 && html`<p>${siteLinks(sites)}</p>`}
      ${
        isService &&
        html`
        <p class="links">
          ${shortcut(link("services", { service: Name, dc: Datacenter }), "Instances and checks")}
          ${shortcut(link("traffic", { service: Name }), "Its calls")}
        </p>`
      }
    </details>`;
}

/** @param {string} severity @param {string} text @param {string[]} sites */
function siteRow(severity, text, sites) {
  return html`<div class="finding"><b>${marked(severity, text)}</b>${siteLinks(sites)}</div>`;
}

/** @param {string[]} sites */
function siteLinks(sites) {
  return html`
    <span class="links">
      ${sites.slice(0, SITES_MAX).map((dc) => anchor(link("federation", { dc }), dc))}
      ${sites.length > SITES_MAX && html`<span class="muted">and ${sites.length - SITES_MAX} more</span>`}
    </span>`;
}
