/** The findings of all sites over time: a lane for each site and each of its findings, and the list of them. */

import { count, duration } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { parameter } from "../lib/route.js";
import { picker, sitePicker, switcher } from "../parts/controls.js";
import { status, toneOf } from "../parts/icons.js";
import { card, heading } from "../parts/layout.js";
import { OPERATOR_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {ChangeEntry, HistoryEntry, HistoryReport, SiteEntries} from "../../types/api.js" */
/** @typedef {{fromMs: number, toMs: number}} Period */
/** @typedef {{Began: string, Until: string}} Span */

/** @type {Record<string, string>} */
const RANGES = { "15m": "15m", "1h": "1h", "6h": "6h", "24h": "24h", "7d": "168h", "30d": "720h" };
const STEPS_S = [15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400];
const TICKS_MAX = 7;
/** With more sites, only those with a fault or an unknown time are drawn. */
const SITES_MAX = 12;
const LANES_MAX = 12;
const EVERY_MS = 5000;
/** A site always has these events, so only their changes are listed. */
const STATES = ["leader", "trust-bundle"];

export function findingHistory() {
  const since = RANGES[parameter("last")] ?? "24h";
  const query = parameter("routine") ? { since } : { since, "hide-routine": "true" };
  const feed = poll("internal/federation/history", query, { everyMs: EVERY_MS });
  /** @type {[string, string][]} */
  const ranges = Object.keys(RANGES).map((name) => [name, name]);
  const names = feed.value?.Sites.map((/** @type {SiteEntries} */ site) => site.Name) ?? [];
  return [
    heading("History", "When each finding began and ended, when nobody observed a site, and who did what.", [
      sitePicker("in", [["", "All datacenters"], ...names]),
      switcher("Period", "last", [["", "Recent"], ...ranges]),
    ]),
    answered(feed, OPERATOR_READ, overview),
  ];
}

/** @param {HistoryReport} history */
function overview(history) {
  const sites = history.Sites.filter(({ Name }) => ["", Name].includes(parameter("in")));
  const rows = sites
    .flatMap((site) => news(site).map((entry) => ({ ...entry, site: site.Name })))
    .sort((a, b) => b.Began.localeCompare(a.Began));
  const list = table(
    "Findings",
    rows,
    [
      {
        name: "Began",
        width: "min(140px, 22vw)",
        cell: (row) => html`<span class="muted">${moment(Date.parse(row.Began))}</span>`,
      },
      { name: "Datacenter", width: "min(150px, 24vw)", cell: (row) => row.site },
      { name: "Finding", cell: (row) => status(tone(row), sentence(row)) },
      { name: "Lasted", kind: "wide", width: "190px", cell: (row) => row.Cause !== "promotion" && lasted(row) },
    ],
    "Nothing was found in the observed parts of this period.",
  );
  const total = html`<span class="muted">${count(rows.length, "finding")}</span>`;
  const isOwnSiteShown = ["", history.Datacenter].includes(parameter("in"));
  return [chart(history, sites, periodOf(history)), card("Findings", list, total), isOwnSiteShown && changes(history)];
}

/**
 * Each line of a difference is a row, because the rows of a long table have only one line.
 * @param {HistoryReport} history
 */
function changes({ Datacenter, Changes, ChangesDroppedUntil, ChangesNeedAclRead, RoutineChangesHidden }) {
  const person = parameter("person");
  const people = [...new Set([person, ...Changes.map(({ Person }) => Person)])].filter(Boolean).sort();
  const shown = Changes.filter(({ Person }) => !person || Person === person);
  const rows = shown
    .toReversed()
    .flatMap((/** @type {ChangeEntry} */ change) => [
      { time: moment(Date.parse(change.Time)), author: change.Author, text: change.Summary },
      ...change.Difference.map((text) => ({ time: "", author: "", text })),
    ]);
  const list = table(
    "Changes",
    rows,
    [
      { name: "Time", width: "140px", cell: (row) => html`<span class="muted">${row.time}</span>` },
      { name: "Who", width: "28%", cell: ({ author }) => html`<span title=${author}>${author}</span>` },
      {
        name: "What",
        cell: ({ time, text }) => (time ? html`<span title=${text}>${text}</span>` : html`<code>${text}</code>`),
      },
    ],
    "No change that this token may read was recorded in this period.",
  );
  const dropped = ChangesDroppedUntil && `. Some until ${moment(Date.parse(ChangesDroppedUntil))} are no longer kept`;
  const hidden = ChangesNeedAclRead ? ". Sign-ins, calls and ACLs need acl:read" : "";
  const routine = RoutineChangesHidden && !person ? `, and ${count(RoutineChangesHidden, "routine one")} hidden` : "";
  return card(`Who did what in ${Datacenter}`, list, [
    html`<span class="muted">${count(shown.length, "change")}${routine}${dropped}${hidden}</span>`,
    picker("Person", "person", [["", "Everybody"], ...people]),
    switcher("Changes", "routine", [
      ["", "Without routine"],
      ["shown", "All"],
    ]),
  ]);
}

/**
 * "Recent" is the last day, or less if the history is younger.
 * @param {HistoryReport} history
 */
function periodOf({ Since, Until, Sites }) {
  const [sinceMs, toMs] = [Date.parse(Since), Date.parse(Until)];
  const firstMs = Math.min(toMs - 60_000, ...Sites.map(({ Entries }) => Date.parse(Entries[0]?.Began ?? Until)));
  return { fromMs: Object.hasOwn(RANGES, parameter("last")) ? sinceMs : Math.max(sinceMs, firstMs), toMs };
}

/** @param {SiteEntries} site */
function news({ Entries }) {
  const states = new Map();
  return Entries.filter(({ Cause, Name, Node, IsSummary }) => {
    if (!STATES.includes(Cause)) return true;
    const before = states.get(Cause + Name) ?? Node;
    states.set(Cause + Name, Node);
    return before !== Node || IsSummary;
  });
}

/** @param {HistoryReport} history @param {SiteEntries[]} sites @param {Period} period */
function chart({ Datacenter, PrimaryDatacenter }, sites, period) {
  const ranked = ["bad", "warn", "unknown"].flatMap((wanted) =>
    sites.filter(({ Entries }) => Entries.some((entry) => entry.Severity !== "note" && tone(entry) === wanted)),
  );
  const withFindings = new Set(ranked).size;
  const unobserved = sites.filter(({ Unknown }) => Unknown.some(({ Until }) => Date.parse(Until) > period.fromMs));
  const unexplained = unobserved.filter(({ Entries }) => !Entries.some(({ Cause }) => Cause === "offline"));
  const shown = sites.length > SITES_MAX ? [...new Set([...ranked, ...unexplained])].slice(0, SITES_MAX) : sites;
  const marks = ticks(period).map(([atMs, text]) => html`<span style="left: ${percent(atMs, period)}%">${text}</span>`);
  return html`
    <section class="card timeline" aria-label="Lanes">
      <div class="lane axis" aria-hidden="true"><span>Your local time</span><div>${marks}</div><span>Lasted</span></div>
      ${shown.map((site) => group(site, period))}
      <footer>
        <span><i class="span good" />No fault</span><span><i class="span bad" />Critical</span>
        <span><i class="span warn" />Warning</span><span><i class="span unknown" />Unknown</span>
        <span><i class="span offline" />Offline or note</span><span><i class="pin primary" />Promotion</span>
        ${shown.length < sites.length && html`<span>${shown.length} of ${sites.length} datacenters are drawn. ${withFindings} had faults or warnings, and ${unobserved.length} were not always observed.</span>`}
        ${Datacenter !== PrimaryDatacenter && html`<span>The primary ${PrimaryDatacenter} has the history of all sites.</span>`}
      </footer>
    </section>`;
}

/**
 * The site's own lane is green only where it was observed and had neither a fault nor a warning.
 * @param {SiteEntries} site
 * @param {Period} period
 */
function group({ Name, Unknown, Entries }, period) {
  const faults = Entries.filter(({ Severity }) => Severity !== "note");
  const drawn = Entries.filter(({ Cause }) => Cause !== "promotion" && Cause !== "trust-bundle");
  const lanes = [...Map.groupBy(drawn, labelOf)].sort(([, a], [, b]) => rank(a) - rank(b));
  const pins = Entries.filter(({ Cause }) => Cause === "promotion").map(
    ({ Began, Reason }) =>
      html`<i class="pin primary" style="left: ${percent(Date.parse(Began), period)}%" title=${Reason} />`,
  );
  return html`
    <div key=${Name} class="lanes" role="group" aria-label=${Name}>
      <div class="lane">
        <h2>${Name}</h2>
        <div class="bar" aria-hidden="true">
          ${uncovered([...Unknown, ...faults], period).map((span) => bar(span, "good", "No fault", period))}
          ${Unknown.map((span) => bar(span, "unknown", "Not observed", period))}
          ${faults.map((entry) => bar(entry, tone(entry), sentence(entry), period))} ${pins}
        </div>
      </div>
      ${lanes.slice(0, LANES_MAX).map(([label, entries]) => lane(label, entries, period))}
      ${lanes.length > LANES_MAX && html`<p class="muted">The list below has ${lanes.length - LANES_MAX} more.</p>`}
    </div>`;
}

/**
 * Only the first lanes are drawn, so ongoing findings precede all others, and critical ones precede warnings.
 * @param {HistoryEntry[]} entries
 */
function rank(entries) {
  const faults = entries.filter(({ Severity }) => Severity !== "note");
  const ranks = faults.map((entry) => (entry.End === "ongoing" ? 0 : 2) + (tone(entry) === "bad" ? 0 : 1));
  return Math.min(4, ...ranks);
}

/** @param {string} label @param {HistoryEntry[]} entries @param {Period} period */
function lane(label, entries, period) {
  const isLeader = entries[0].Cause === "leader";
  const freeMs = uncovered(entries, period).reduce((sum, span) => sum + lengthMs(span), 0);
  const bars = entries.map((entry) =>
    bar(entry, isLeader ? "good leader" : tone(entry), sentence(entry), period, isLeader ? entry.Node : ""),
  );
  return html`
    <div key=${label} class="lane">
      <span title=${label}>${label}</span>
      <div class="bar" aria-hidden="true">${bars}</div>
      <span class="muted">${!isLeader && duration(Math.ceil((period.toMs - period.fromMs - freeMs) / 1000))}</span>
    </div>`;
}

/**
 * Returns the parts of the period that no span covers.
 * @param {Span[]} spans
 * @param {Period} period
 */
function uncovered(spans, { fromMs, toMs }) {
  const covered = spans.map(({ Began, Until }) => [Date.parse(Began), Date.parse(Until)]).sort(([a], [b]) => a - b);
  const free = [];
  let atMs = fromMs;
  for (const [beganMs, untilMs] of [...covered, [toMs, toMs]]) {
    if (atMs < beganMs) free.push({ Began: new Date(atMs).toISOString(), Until: new Date(beganMs).toISOString() });
    atMs = Math.max(atMs, untilMs);
  }
  return free;
}

/** @param {Span} span @param {string} classes @param {string} text @param {Period} period */
function bar(span, classes, text, period, label = "") {
  const [left, right] = [span.Began, span.Until].map((time) => percent(Date.parse(time), period));
  const hint = `${text}, from ${moment(Date.parse(span.Began))} to ${moment(Date.parse(span.Until))}`;
  if (right === 0) return false;
  return html`
    <i class="span ${classes}" style="right: ${100 - right}%; width: ${right - left}%"
      title=${hint}>${right - left > 10 && label}</i>`;
}

/** @param {HistoryEntry} entry */
function labelOf({ Cause, Name, Node }) {
  return Cause === "leader" ? "Leader" : Name || Node ? `${Name || Node}: ${Cause}` : Cause;
}

/** @param {HistoryEntry} entry */
function tone({ Severity }) {
  return toneOf(Severity === "note" ? "offline" : Severity);
}

/** @param {HistoryEntry} entry */
function sentence({ Reason, IsAccount, IsSummary }) {
  return Reason + (IsSummary ? " (repeatedly in this time)" : "") + (IsAccount ? " (the site's own account)" : "");
}

/** @param {Span} span */
function lengthMs({ Began, Until }) {
  return Date.parse(Until) - Date.parse(Began);
}

/** @param {HistoryEntry} entry */
function lasted(entry) {
  return duration(Math.ceil(lengthMs(entry) / 1000)) + ({ ongoing: " so far", unknown: " or more" }[entry.End] ?? "");
}

/** @param {number} atMs @param {Period} period */
function percent(atMs, { fromMs, toMs }) {
  return Math.min(100, Math.max(0, (100 * (atMs - fromMs)) / (toMs - fromMs)));
}

/**
 * Returns "Mar 01 10:00:00" in local time.
 * @param {number} atMs
 */
function moment(atMs) {
  const time = new Date(atMs);
  return `${time.toDateString().slice(4, 10)} ${time.toTimeString().slice(0, 8)}`;
}

/**
 * Returns round local times with their labels.
 * @param {Period} period
 * @returns {[number, string][]}
 */
function ticks(period) {
  const leastS = (period.toMs - period.fromMs) / 1000 / TICKS_MAX;
  const stepS = STEPS_S.find((step) => step >= leastS) ?? Math.ceil(leastS / 86_400) * 86_400;
  const [stepMs, offsetMs] = [stepS * 1000, new Date().getTimezoneOffset() * 60_000];
  const firstMs = Math.ceil((period.fromMs - offsetMs) / stepMs) * stepMs + offsetMs;
  const [start, end] = stepS >= 86_400 ? [0, 6] : [stepS >= 21_600 ? 0 : 7, stepS < 60 ? 15 : 12];
  return Array.from({ length: TICKS_MAX }, (_, at) => firstMs + at * stepMs)
    .filter((atMs) => percent(atMs, period) < 98)
    .map((atMs) => [atMs, moment(atMs).slice(start, end)]);
}
