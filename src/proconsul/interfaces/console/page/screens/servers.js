/** The servers of a datacenter: Raft, autopilot, versions, disks and metrics, and what to do next. */

import { bytes, count, duration, milliseconds, number, rounded, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { link } from "../lib/route.js";
import { chosenDatacenter, datacenterPicker } from "../parts/controls.js";
import { marked, status, toneOf } from "../parts/icons.js";
import { anchor, card, facts, figures, heading, note, notice, prose, remedy, tally } from "../parts/layout.js";
import { OPERATOR_READ } from "../parts/reads.js";
import { answered, outageLinks } from "../parts/states.js";

/** @import {AutopilotRow, MetricSeries, ServerRow, ServersReport} from "../../types/api.js" */

const CHART_S = 600;

/** @type {Map<string, Map<number, number>>} Servers report one minute. The charts grow while the page is open. */
const histories = new Map();

export function servers() {
  const feed = poll("internal/federation/servers", { dc: chosenDatacenter() }, { everyMs: 4000 });
  return [
    heading("Servers", "The quorum of a datacenter, and the state of each server.", datacenterPicker()),
    answered(feed, OPERATOR_READ, overview),
  ];
}

/** @param {ServersReport} report */
function overview(report) {
  const { Datacenter, View, AgeSeconds, Advice, Servers, Autopilot } = report;
  // The only advice for an unreachable datacenter says that it does not answer.
  const outage = View === "unreachable" && [
    AgeSeconds !== null && html`<p>You see the answer from ${duration(AgeSeconds)} ago.</p>`,
    outageLinks(Datacenter),
  ];
  return html`
    ${View === "live" && quorum(report)}
    ${Advice.map(({ Severity, Reason, Steps }) => notice(toneOf(Severity), prose(Reason), [remedy(Steps), outage]))}
    ${View === "live" && snapshots(report)}
    <div class="tiles">
      ${Servers.map((server) => serverCard(server, Datacenter, View === "live"))}
      ${Autopilot && card("Autopilot", autopilot(Autopilot))}
    </div>`;
}

/** @param {ServersReport} report */
function quorum({ Leader, Voters, Quorum, FailureTolerance, Servers }) {
  return figures([
    ["Leader", Leader || "None", Leader ? "good" : "bad"],
    tally("Servers", Servers),
    ["Quorum", html`${Quorum}<small>of ${count(Voters, "voter")}</small>`],
    ["Failures it can survive", FailureTolerance ?? "Unknown", FailureTolerance ? "good" : "warn"],
  ]);
}

/** @param {ServersReport} report */
function snapshots({ Snapshots, Advice, Servers }) {
  if (!Snapshots) {
    const advice =
      "Add `snapshot_agent` to the configuration of every server, and reload them (docs/how-to/snapshots.md).";
    return Servers.some(({ Raft }) => Raft) && notice(toneOf("note"), "No snapshots are scheduled", prose(advice));
  }
  const { Last, AgeSeconds, IntervalSeconds, Retain, Location } = Snapshots;
  const schedule = `Every ${duration(IntervalSeconds)}, keeping ${Retain || "all"}.`;
  const hasProblem = Advice.some(({ Cause }) => Cause.startsWith("snapshots-"));
  if (!Last) {
    const details = html`${schedule} Location: <code>${Location}</code>`;
    return notice(hasProblem ? "bad" : "warn", "No good snapshot yet", details);
  }
  const details = html`${schedule} ${Last.Node} saved ${bytes(Last.SizeBytes)} to <code>${Last.Location}</code>`;
  return notice(
    hasProblem ? "warn" : "good",
    `Last good snapshot: up to date ${duration(AgeSeconds ?? 0)} ago`,
    details,
  );
}

/** @param {AutopilotRow} settings */
function autopilot(settings) {
  return facts([
    ["Dead servers", settings.CleanupDeadServers ? "Removed automatically" : "Kept until you remove them"],
    ["Allowed silence", milliseconds(settings.LastContactThresholdMS)],
    ["Allowed lag", `${number(settings.MaxTrailingLogs)} log entries`],
    ["Fewest voters", settings.MinQuorum || "No limit"],
  ]);
}

/** @param {ServerRow} server @param {string} dc @param {boolean} isLive */
function serverCard(server, dc, isLive) {
  const { Node, Health, Raft, Disk, Problem } = server;
  const withoutVote = server.ReadReplica ? "Read replica" : "No vote";
  const role = server.Voter ? "Voter" : withoutVote;
  const content = [
    facts([
      ["Address", server.Address],
      ["Version", server.Version],
      ["Autopilot", isLive && Health && (Health.Healthy ? status("good", "Healthy") : status("bad", "Unhealthy"))],
      ["Raft", Raft && `Term ${Raft.Term}, ${number(Raft.AppliedIndex)} of ${number(Raft.CommitIndex)} applied`],
      ["Cluster", Raft?.Cluster && `${Raft.Cluster.slice(0, 8)}, generation ${Raft.Generation}`],
      ["Raft snapshot", Raft && (Raft.SnapshotIndex ? `At index ${number(Raft.SnapshotIndex)}` : "None yet")],
      ["Disk", Disk && disk(Disk)],
    ]),
    Problem && note(Problem.Reason),
    server.Metrics.map((metric) => chart(metric, collected(`${dc}/${Node}/${metric.Name}`, metric))),
  ];
  const name = marked(isLive ? server.State : "unknown", anchor(link("nodes", { dc, node: Node }), Node));
  return card(name, content, html`<span class="chip">${server.Leader ? "Leader" : role}</span>`);
}

/** @param {NonNullable<ServerRow["Disk"]>} space */
function disk({ TotalBytes, FreeBytes, RaftBytes }) {
  return html`
    ${bytes(FreeBytes)} of ${bytes(TotalBytes)} free
    <progress value=${TotalBytes ? 1 - FreeBytes / TotalBytes : 0} aria-label="Used part of the disk" />
    <span class="muted">Raft uses ${bytes(RaftBytes)}</span>`;
}

/**
 * Adds the reported points to the earlier ones, and returns all in order.
 * @param {string} id
 * @param {MetricSeries} metric
 */
function collected(id, { Points }) {
  const newestS = Points.at(-1)?.[0] ?? Infinity;
  const recent = [...(histories.get(id) ?? [])].filter(([seconds]) => seconds > newestS - CHART_S);
  const history = new Map([...recent, .../** @type {[number, number][]} */ (Points)]);
  histories.set(id, history);
  return [...history];
}

/** @param {MetricSeries} metric @param {[number, number][]} points */
function chart({ Name, Unit }, points) {
  if (!points.length) return "";
  const [[firstS, first], [lastS, last]] = [points[0], points[points.length - 1]];
  const peak = Math.max(...points.map(([, value]) => value));
  const y = (/** @type {number} */ value) => 27 - (24 * value) / (peak || 1);
  const steps = points
    .slice(1)
    .map(([seconds, value]) => `L${(100 * (seconds - firstS)) / (lastS - firstS)} ${y(value)}`);
  const line = `M0 ${y(first)}${steps.join("")}H100`;
  return html`
    <div class="chart">
      <span class="muted">${title(Name)}</span>
      <svg viewBox="0 0 100 28" preserveAspectRatio="none" role="img">
        <title>At most ${measured(peak, Unit)} in the last ${duration(lastS - firstS)}</title>
        <path class="area" d="${line}V28H0z" /><path class="line" d=${line} />
      </svg>
      <strong>${measured(last, Unit)}</strong>
    </div>`;
}

/** @param {number} value @param {string} unit */
function measured(value, unit) {
  if (unit === "bytes") return bytes(value);
  return unit === "ms" ? milliseconds(value) : `${rounded(value)}/s`;
}
