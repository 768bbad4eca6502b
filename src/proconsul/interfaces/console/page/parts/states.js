/** The pages for a read without a current answer: loading, empty, missing, refused, signed out, unreachable. */

import { storedToken } from "../lib/api.js";
import { relative, someNames } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link, parameter } from "../lib/route.js";
import { button } from "./controls.js";
import { icon } from "./icons.js";
import { anchor, notice, prose, rawError, remedy } from "./layout.js";
import { mayOpen, readsAll } from "./permissions.js";
import { agentFeed } from "./reads.js";
import { askForToken } from "./sign-in.js";

/** @import {Finding} from "../../types/api.js" */
/** @import {ApiError} from "../lib/api.js" */
/** @import {View} from "../lib/html.js" */
/** @import {Feed} from "../lib/live.js" */
/** @import {IconName} from "./icons.js" */

/** How long the answer of an earlier visit is shown without its age. */
const PATIENCE_MS = 1500;

/**
 * @param {IconName} symbol
 * @param {string} headline
 * @param {string} text
 * @param {View} [action]
 */
export function statePage(symbol, headline, text, action) {
  return html`<div class="state">${icon(symbol)}<h2>${headline}</h2><p>${prose(text)}</p>${action}</div>`;
}

export function loading() {
  return html`<div class="state loading" role="status">Loading…</div>`;
}

/**
 * Shows the answer of a feed, or the reason why there is none. An old answer is shown with its age.
 * @template T
 * @param {Feed<T>} feed
 * @param {string} rights The rules that the read needs.
 * @param {(value: T) => View} show
 */
export function answered(feed, rights, show) {
  const { value, error } = feed;
  if (value !== undefined) return [ageNotice(feed), show(value)];
  if (!error) return loading();
  if (error.isWithoutAcls) {
    const text = "Everybody may do everything. To change that, set `acl { enabled = true }` on all agents.";
    return statePage("lock", "ACLs are disabled", text);
  }
  if (error.isDenied) {
    if (!storedToken()) return signedOut(rights);
    const text = `It needs ${rights}. The agent says: ${error.message}`;
    return statePage("lock", "Your token may not read this", text, button("Use another token", askForToken));
  }
  if (error.isAgentGone) {
    return statePage(
      "bad",
      failure(feed, error),
      "Start it, or open the console of another agent. This page keeps trying.",
    );
  }
  if (error.status < 500) return statePage("bad", failure(feed, error), `The agent says: ${error.message}`);
  return statePage("bad", failure(feed, error), "This page keeps trying.", [diagnosis(feed, error), rawError(error)]);
}

/**
 * Links to the causes of outages, and to the test of the path from the agent's datacenter to another one.
 * @param {string} datacenter
 */
export function outageLinks(datacenter) {
  if (!mayOpen("federation")) return "";
  const address = link("path-test", { from: agentFeed().value?.Datacenter, to: datacenter });
  return html`<p>${anchor(link("federation"), "See the cause")} · ${anchor(address, `Test the path to ${datacenter}`)}</p>`;
}

/**
 * Links to the screen that finds out why servers do not answer.
 * @param {Feed<unknown>} feed
 * @param {ApiError} error
 */
function diagnosis({ query: { dc } }, error) {
  if (error.isAgentGone || error.status < 500) return "";
  if (dc && dc !== agentFeed().value?.Datacenter) return outageLinks(String(dc));
  return mayOpen("servers") && html`<p>${anchor(link("servers"), "Check the servers")}</p>`;
}

/**
 * The page for an empty list. The API silently leaves out the rows that a token may not read.
 * @param {string} things
 * @param {string} advice
 * @param {string} rights The rules that filter the list, such as "`node:read`".
 */
export function empty(things, advice, rights) {
  if (hidesNothing(rights)) return statePage("search", `No ${things}`, advice);
  if (storedToken() === "") return signedOut(rights);
  const text = `There are none, or your token lacks ${rights}.`;
  return statePage("lock", `No ${things} that your token may read`, text, button("Use another token", askForToken));
}

/**
 * The page for an item that the address names, but that is not there. A screen never shows another item instead.
 * @param {string} thing Such as "policy".
 * @param {string} name
 * @param {{dc?: string, rights?: string}} options `rights` are the rules without which the API hides the item.
 */
export function missing(thing, name, { dc, rights } = {}) {
  const lack = storedToken() ? `your token lacks ${rights}` : "you have to sign in to see it";
  const doubt = rights && !hidesNothing(rights) && prose(`, or ${lack}`);
  return html`
    <div class="state">
      ${icon("search")}<h2>No such ${thing}</h2><p>${name} does not exist${dc && ` in ${dc}`}${doubt}.</p>
    </div>`;
}

/**
 * Returns the row that the address names, or undefined if it is missing. Without a name, it returns the default.
 * @template {{Name: string}} Row
 * @param {Row[]} rows
 * @returns {Row | undefined}
 */
export function chosenRow(rows, name = parameter("name"), byDefault = rows[0]) {
  return name ? rows.find(({ Name }) => Name === name) : byDefault;
}

/** The page that replaces every screen after the token has expired or was deleted. */
export function sessionEnded() {
  const text = "Your token has expired, or it was deleted.";
  return statePage("lock", "Your session has ended", text, button("Sign in again", askForToken, "primary"));
}

/** The page for a tab without a token, if the anonymous one does not suffice. @param {string} rights */
function signedOut(rights) {
  const text = `Sign in to see this. It needs ${rights}.`;
  return statePage("lock", "You are not signed in", text, button("Sign in to continue", askForToken, "primary"));
}

/** @param {string} rights */
function hidesNothing(rights) {
  const resources = [...rights.matchAll(/(\w+?)s?:read/g)].map(([, resource]) => resource);
  return resources.length > 0 && resources.every((resource) => readsAll(resource, parameter("dc")));
}

/** @param {Feed<unknown>} feed */
function ageNotice(feed) {
  const { error } = feed;
  if (error) {
    const text = `You see the answer from ${relative(feed.answeredAtMs)}. This page keeps trying.`;
    return outdated("bad", failure(feed, error), [text, diagnosis(feed, error), !error.isAgentGone && rawError(error)]);
  }
  if (feed.answeredAtMs < feed.startedAtMs && Date.now() - feed.startedAtMs > PATIENCE_MS) {
    return outdated("unknown", "Waiting for a new answer", `You see the one from ${relative(feed.answeredAtMs)}.`);
  }
  if (feed.hasLeader) return "";
  return outdated("warn", "The servers have no leader", "This may be out of date, and changes will fail.");
}

/**
 * Returns a notice that takes the colours from everything after it.
 * @param {Parameters<typeof notice>} content
 */
function outdated(...content) {
  return html`<div class="outdated">${notice(...content)}</div>`;
}

/** @param {Feed<unknown>} feed @param {ApiError} error */
function failure(feed, error) {
  if (error.isAgentGone) return "The agent does not answer";
  if (error.status < 500) return "The agent refuses this request";
  return feed.query.dc ? `Datacenter ${feed.query.dc} does not answer` : "The servers do not answer";
}

/**
 * Says which parts of a report on all datacenters are missing. A token with few permissions is no fault.
 * @param {Finding[]} gaps
 */
export function gapNotices(gaps) {
  const alike = Map.groupBy(gaps, ({ Cause, Reason }) => (Cause === "unreachable" ? Cause : Reason));
  return [...alike.values()].map((group) => {
    const [gap] = group;
    const names = [...new Set(group.map(({ Datacenter }) => Datacenter))];
    // Each permission that the token lacks has a gap of its own.
    const steps = gap.Cause === "denied" ? group.flatMap(({ Steps }) => Steps) : gap.Steps;
    if (gap.Cause === "offline") return offlineNotice(names);
    return notice(gap.Cause === "denied" ? "unknown" : "warn", `The answer for ${someNames(names)} is incomplete`, [
      gap.Cause === "unreachable" ? `${names.length > 1 ? "Their" : "Its"} servers do not answer.` : prose(gap.Reason),
      remedy([...new Map(steps.map((step) => [step.What, step])).values()]),
      gap.Cause === "unreachable" && [outageLinks(gap.Datacenter), rawError({ message: gap.Reason })],
    ]);
  });
}

/** @param {string[]} names The often-offline datacenters that are away. */
export function offlineNotice(names) {
  return notice("offline", `Offline, which is no fault: ${someNames(names)}`);
}
