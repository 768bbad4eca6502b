/** The history of all datacenters: a lane for each leader, link, peer, gateway and server, and the list of changes. */

import { count, duration } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { parameter } from "../lib/route.js";
import { sitePicker, switcher } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { card, heading } from "../parts/layout.js";
import { agentFeed, OPERATOR_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {Change, History} from "../../types/federation.js" */
/** @import {View} from "../lib/html.js" */
/** @typedef {{fromMs: number, toMs: number}} Period */
/** @typedef {Change & Period & {before?: Change, isOpen: boolean}} Span The time until a lane's next change. */

/** @type {Record<string, string>} The kinds that have lanes, in their order. */
const LANES = { leader: "Leader", link: "Link to", peer: "Peer", gateway: "Gateway", server: "Server" };
/** @type {Record<string, number>} */
const RANGES_S = { "15m": 900, "1h": 3600, "6h": 21_600, "24h": 86_400, "7d": 604_800 };
const STEPS_S = [15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400];
const TICKS_MAX = 7;
/** With more lanes, only leaders and the lanes with a failure are drawn, until a datacenter is chosen. */
const LANES_MAX = 60;
/** With more datacenters, only those with a failure are drawn. */
const GROUPS_MAX = 12;
const EVERY_MS = 4000;
/** Each read asks the servers of every datacenter, so a large federation is read less often. */
const PER_DATACENTER_MS = 100;

/** @type {{history: History, address: string, view: View} | undefined} The lanes are described once per answer. */
let drawn;

export function timeline() {
  const feed = poll("internal/federation/history", {}, { everyMs: EVERY_MS });
  feed.options.everyMs = Math.max(EVERY_MS, (feed.value?.Datacenters.length ?? 0) * PER_DATACENTER_MS);
  /** @type {[string, string][]} */
  const ranges = Object.keys(RANGES_S).map((name) => [name, name]);
  const names = feed.value?.Datacenters.map((/** @type {{Name: string}} */ row) => row.Name) ?? [];
  return [
    heading("Timeline", "Leaders, links, peers, gateways and servers, as the servers recorded them.", [
      sitePicker("in", [["", "All datacenters"], ...names]),
      switcher("Period", "last", [["", "Recent"], ...ranges, ["all", "All"]]),
    ]),
    answered(feed, OPERATOR_READ, overview),
  ];
}

/** @param {History} history */
function overview(history) {
  const period = periodOf(history);
  const place = parameter("in");
  const spans = spansOf(history).filter(
    (span) =>
      span.toMs >= period.fromMs &&
      (!place || span.Datacenter === place || (span.Kind === "link" && span.Subject === place)),
  );
  if (drawn?.history !== history || drawn.address !== location.hash) {
    drawn = { history, address: location.hash, view: chart(history, spans, period) };
  }
  const changes = spans.filter((span) => isNews(span) && (span.fromMs >= period.fromMs || span.State === "fails"));
  const list = table(
    "Changes",
    changes.reverse(),
    [
      { name: "Time", width: "140px", cell: (span) => html`<span class="muted">${moment(span.fromMs)}</span>` },
      { name: "Datacenter", kind: "wide", width: "150px", cell: (span) => span.Datacenter },
      { name: "Change", cell: (span) => status(toneOf(span.State), sentence(span)) },
      { name: "Lasted", kind: "wide", width: "190px", cell: (span) => span.State === "fails" && lasted(span) },
    ],
    "Nothing has changed in this period.",
  );
  return [drawn.view, card("Changes", list, html`<span class="muted">${count(changes.length, "change")}</span>`)];
}

/**
 * "Recent" is the last hour, or more if the latest change is older.
 * @param {History} history
 */
function periodOf({ Events, Now }) {
  const [toMs, chosen] = [Date.parse(Now), parameter("last")];
  const [firstAgeMs, lastAgeMs] = [0, -1].map((at) => toMs - Date.parse(Events.at(at)?.Time ?? Now));
  const fittedMs = chosen === "all" ? firstAgeMs : Math.min(firstAgeMs, Math.max(3_600_000, 2 * lastAgeMs));
  return { fromMs: toMs - (RANGES_S[chosen] * 1000 || Math.max(fittedMs, 60_000)), toMs };
}

/** @param {History} history */
function spansOf({ Events, Now }) {
  /** @type {Map<string, Span>} */
  const latest = new Map();
  return Events.map((event) => {
    const [fromMs, before] = [Date.parse(event.Time), latest.get(laneOf(event))];
    const hasLane = Object.hasOwn(LANES, event.Kind);
    const span = { ...event, before, fromMs, toMs: hasLane ? Math.max(fromMs, Date.parse(Now)) : fromMs, isOpen: true };
    if (before && hasLane) Object.assign(before, { toMs: fromMs, isOpen: false });
    latest.set(laneOf(event), span);
    return span;
  });
}

/** @param {Change} change */
function laneOf({ Datacenter, Kind, Subject }) {
  return `${Datacenter} ${Kind} ${Subject}`;
}

/**
 * The first state of a lane is no change, unless it is a failure or a new peering. A bundle comes and goes with
 * its peering.
 * @param {Span} span
 */
function isNews({ before, State, Kind }) {
  if (Kind === "bundle") return before?.State === "works" && State === "works";
  return before !== undefined || State === "fails" || Kind === "primary" || Kind === "peer";
}

/** @param {History} history @param {Span[]} spans @param {Period} period */
function chart({ Datacenters }, spans, period) {
  const isCrowded = new Set(spans.map(laneOf)).size > LANES_MAX;
  const byDatacenter = Map.groupBy(spans, (span) => span.Datacenter);
  const chosen = Datacenters.filter(({ Name }) => byDatacenter.has(Name) || ["", Name].includes(parameter("in")));
  const failed = chosen.filter(
    ({ Name, View }) =>
      !["live", "offline"].includes(View) || byDatacenter.get(Name)?.some(({ State }) => State === "fails"),
  );
  const shown =
    chosen.length > GROUPS_MAX
      ? [
          ...new Set([
            ...chosen.filter(({ Name }) => Name === (parameter("in") || agentFeed().value?.Datacenter)),
            ...failed,
          ]),
        ].slice(0, GROUPS_MAX)
      : chosen;
  const marks = ticks(period).map(([atMs, text]) => html`<span style="left: ${percent(atMs, period)}%">${text}</span>`);
  return html`
    <section class="card timeline" aria-label="Lanes">
      <div class="lane axis" aria-hidden="true"><span>Your local time</span><div>${marks}</div><span>Down for</span></div>
      ${shown.map((source) => group(source, byDatacenter.get(source.Name) ?? [], period, isCrowded && source.Name !== parameter("in")))}
      <footer>
        <span><i class="span good" />Works</span><span><i class="span bad" />Fails</span>
        <span><i class="span unknown" />Unknown</span><span><i class="span offline" />Offline</span>
        <span><i class="pin start" />Restart</span>
        <span><i class="pin primary" />Promotion</span><span><i class="pin bundle" />New trust bundle</span>
        ${shown.length < chosen.length && html`<span>${shown.length} of ${chosen.length} datacenters are drawn, and ${failed.length} had failures.</span>`}
        ${isCrowded && html`<span>Choose a datacenter to see its lanes without failures.</span>`}
      </footer>
    </section>`;
}

/** @param {History["Datacenters"][number]} source @param {Span[]} spans @param {Period} period @param {boolean} isCrowded */
function group({ Name, View, LastSeen, Problem }, spans, period, isCrowded) {
  const kinds = Object.keys(LANES);
  const lanes = [...Map.groupBy(spans, laneOf).values()]
    .filter((all) => kinds.includes(all[0].Kind) && all.some(({ State }) => State !== "removed"))
    .filter((all) => !isCrowded || all.some(({ Kind, State }) => Kind === "leader" || State === "fails"))
    .sort(([a], [b]) => kinds.indexOf(a.Kind) - kinds.indexOf(b.Kind) || a.Subject.localeCompare(b.Subject));
  const isSilent = View === "unreachable" || View === "offline";
  const seenMs = LastSeen ? Date.parse(LastSeen) : period.fromMs;
  const seen = LastSeen ? `Last seen ${duration(Math.max(0, period.toMs - seenMs) / 1000)} ago` : "No answer";
  const remark = isSilent ? `${seen}. Its own history appears when it answers again.` : Problem?.Reason;
  const pins = spans.filter((span) => !kinds.includes(span.Kind) && isNews(span)).map((span) => pin(span, period));
  return html`
    <div key=${Name} class="lanes" role="group" aria-label=${Name}>
      <div class="lane"><h2>${Name}</h2><div>${pins}</div></div>
      ${lanes.map((all) => lane(isSilent ? unknownSince(all, seenMs) : all, period))}
      ${remark && html`<p class="muted">${status(View === "unreachable" ? "bad" : toneOf(View), remark)}</p>`}
    </div>`;
}

/**
 * A part of an unreachable datacenter is not known to work after the last contact.
 * @param {Span[]} spans
 * @param {number} seenMs
 */
function unknownSince(spans, seenMs) {
  const last = spans[spans.length - 1];
  if (last.State !== "works") return spans;
  const atMs = Math.max(seenMs, last.fromMs);
  return [...spans.slice(0, -1), { ...last, toMs: atMs, isOpen: false }, { ...last, State: "unknown", fromMs: atMs }];
}

/** @param {Span[]} spans @param {Period} period */
function lane(spans, period) {
  const last = spans[spans.length - 1];
  const failures = spans.filter(({ State }) => State === "fails");
  const downMs = failures.reduce((sum, span) => sum + span.toMs - Math.max(span.fromMs, period.fromMs), 0);
  const name = html`<span class="muted">${LANES[last.Kind]}</span> ${nameOf(last)}`;
  return html`
    <div key=${laneOf(last)} class="lane">
      <span title=${last.Subject}>${marked(last.State, name)}</span>
      <div class="bar" aria-hidden="true">${spans.map((span) => span.State !== "removed" && bar(span, period))}</div>
      <span class=${failures.length ? "down" : "muted"}>${failures.length ? duration(Math.ceil(downMs / 1000)) : "–"}</span>
    </div>`;
}

/** @param {Span} span @param {Period} period */
function bar(span, period) {
  const [left, right] = [percent(span.fromMs, period), percent(span.toMs, period)];
  const hint = `${span.Detail || span.State} from ${moment(span.fromMs)}, ${lasted(span)}`;
  return html`
    <i class="span ${toneOf(span.State)} ${span.Kind}" style="right: ${100 - right}%; width: ${right - left}%"
      title=${hint}>${right - left > 10 && span.Detail}</i>`;
}

/** @param {Span} span @param {Period} period */
function pin(span, period) {
  const hint = `${moment(span.fromMs)}: ${sentence(span)}`;
  return html`<i class="pin ${span.Kind}" style="left: ${percent(span.fromMs, period)}%" title=${hint} />`;
}

/** @param {Change} change */
function nameOf({ Kind, Subject }) {
  return Kind === "gateway" ? Subject.split("/")[0] : Subject;
}

/** @param {Span} span */
function sentence(span) {
  const { Datacenter, Kind, Subject, State, Detail } = span;
  if (Kind === "start") return `Server ${Subject} restarted`;
  if (Kind === "primary") return `${Datacenter} replaced ${Subject} as the primary (${Detail})`;
  if (Kind === "bundle") return `Peer ${Subject} changed its trust bundle`;
  if (Kind === "peer") return peerSentence(span);
  if (Kind === "leader") return Detail ? `${Detail} became the leader` : `${Datacenter} had no leader`;
  const part = Kind === "link" ? `Link ${Datacenter} → ${Subject}` : `${LANES[Kind]} ${nameOf(span)}`;
  return `${part} ${{ works: "recovered", fails: "failed", offline: "went offline" }[State] ?? "was removed"}`;
}

/** @param {Span} span */
function peerSentence({ Subject, State, Detail, before }) {
  const isNew = !before || before.State === "removed";
  if (State === "removed") return `Peering ${Subject} was deleted`;
  if (State === "pending")
    return `Peering ${Subject} ${isNew ? "was created, and " : ""}waits for its token to be used`;
  if (Detail === "terminated") return `Peer ${Subject} terminated the peering`;
  if (State === "fails") return `The stream of peer ${Subject} failed (${Detail})`;
  return isNew || before.State === "pending"
    ? `Peering ${Subject} was established`
    : `The stream of peer ${Subject} recovered`;
}

/** @param {Span} span */
function lasted({ fromMs, toMs, isOpen }) {
  return duration(Math.ceil((toMs - fromMs) / 1000)) + (isOpen ? " so far" : "");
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
