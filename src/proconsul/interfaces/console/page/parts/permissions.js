/**
 * What the token of this tab may do. Screens ask while they are drawn, and offer only what is allowed.
 *
 * The agent decides, so the console does not match names against rules. Requests are batched, and their results are cached.
 * This is not access control: the API checks every request itself.
 */

import { ApiError, request } from "../lib/api.js";
import { redraw } from "../lib/draw.js";
import { poll } from "../lib/live.js";
import { agentFeed, ownTokenFeed } from "./reads.js";

/** @import {TokenPermissions} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */
/** @typedef {`${string}:${"read" | "write"}`} Permission */
/** @typedef {boolean | undefined} Decision It is undefined until the agent has decided, or if it cannot. */
/** @typedef {{permission: Permission, name: string, allow: Decision, hasFailed: boolean, expiresAtMs: number}} Entry */

/** The limit of the API. */
const BATCH_MAX = 64;
const CACHED_MS = 30_000;
const RETRY_MS = 10_000;
const TIMEOUT_MS = 5000;
/** How many rules are tried in the search for any allowed name. */
const RULES_MAX = 16;
/** A prefix with this ending is a name for which nobody writes an exact rule. */
const UNUSED_NAME = "\uffff";

/** @type {Map<string, Entry>} */
const entries = new Map();
/** @type {Map<string, Entry[]>} The entries that wait to be sent, for each datacenter with a request in flight. */
const queues = new Map();

/** @type {Record<string, () => Decision>} The screens that do not need `operator:read`. */
const SCREENS = {
  peers: () => may("peering:read"),
  services: () => mayAny("service:read"),
  traffic: () => mayAny("service:read"),
  devices: () => may("operator:read"),
  edge: () => readsAll("service") && readsAll("node"),
  nodes: () => mayAny("node:read"),
  keys: () => mayAny("key:read"),
  sessions: () => mayAny("session:read"),
  intentions: () => mayAny("intention:read"),
  "config-entries": () => anyOf([may("mesh:read"), mayAny("service:read"), mayAny("intention:read")]),
  tokens: mayReadAcls,
  policies: mayReadAcls,
  roles: mayReadAcls,
  "auth-methods": mayReadAcls,
  connections: () => mayReadAcls() && may("operator:read"),
};

/**
 * Returns false if the token can read nothing on a screen, in the agent's datacenter. In doubt it returns true,
 * since the console is needed most when servers do not answer.
 * @param {string} screen
 */
export function mayOpen(screen) {
  return (Object.hasOwn(SCREENS, screen) ? SCREENS[screen]() : may("operator:read")) !== false;
}

/**
 * Decides a permission for one name. If the datacenter does not answer, the agent's own decides instead,
 * so that an outage does not look like a missing permission.
 * @param {Permission} permission
 * @returns {Decision}
 */
export function may(permission, name = "", dc = "") {
  if (!hasAcls()) return true;
  const remote = unlessOwn(dc);
  const key = JSON.stringify([remote, permission, name]);
  const entry = entries.get(key) ?? { permission, name, allow: undefined, hasFailed: false, expiresAtMs: 0 };
  entries.set(key, entry);
  if (entry.expiresAtMs < Date.now()) enqueue(entry, remote);
  return entry.allow ?? (remote && entry.hasFailed ? may(permission, name) : undefined);
}

/**
 * Decides whether there is any name with this permission. The token's rules supply the names to try.
 * @param {Permission} permission
 * @returns {Decision}
 */
export function mayAny(permission, dc = "") {
  const byDefault = may(permission, UNUSED_NAME, dc);
  if (byDefault !== false) return byDefault;
  const [resource, access] = permission.split(":");
  const granting = rulesFor(resource, dc)?.filter(({ level }) =>
    access === "write" ? level === "write" : level !== "deny",
  );
  return granting && anyOf(granting.slice(0, RULES_MAX).map(({ name }) => may(permission, name, dc)));
}

/**
 * Returns true if it is certain that ACLs hide no name of a resource.
 * @param {string} resource
 */
export function readsAll(resource, dc = "") {
  if (!hasAcls()) return true;
  return may(`${resource}:read`, UNUSED_NAME, dc) && rulesFor(resource, dc)?.every(({ level }) => level !== "deny");
}

/**
 * Returns the token's rules, each with a name that it matches, or undefined if they are not known.
 * @param {string} resource
 * @param {string} dc
 * @returns {{name: string, level: string}[] | undefined}
 */
function rulesFor(resource, dc) {
  const token = ownTokenFeed();
  const remote = unlessOwn(dc);
  if (token.error?.isDenied || (remote && token.value?.Local)) return [];
  if (!token.value) return undefined;
  /** @type {Feed<TokenPermissions>} */
  const rights = poll("internal/acl/rights", { dc: remote }, { everyMs: CACHED_MS, retryMs: RETRY_MS });
  if (!rights.value) return remote && rights.error ? rulesFor(resource, "") : undefined;
  const isIntention = resource === "intention";
  return rights.value.Rules.filter(({ Resource }) => Resource === (isIntention ? "service" : resource)).map((rule) => ({
    name: rule.Prefix ? rule.Name + UNUSED_NAME : rule.Name,
    level: isIntention ? rule.Intentions || rule.Access.replace("write", "read") : rule.Access,
  }));
}

/** Returns "" for the agent's own datacenter. @param {string} dc */
function unlessOwn(dc) {
  return dc === agentFeed().value?.Datacenter ? "" : dc;
}

/** Returns the datacenter that authorizes changes of policies, roles, global tokens, intentions and config entries. */
export function primary() {
  return agentFeed().value?.PrimaryDatacenter ?? "";
}

export function isDeciding() {
  return queues.size > 0;
}

function hasAcls() {
  return !ownTokenFeed().error?.isWithoutAcls;
}

function mayReadAcls() {
  return hasAcls() && may("acl:read");
}

/** @param {Decision[]} decisions @returns {Decision} */
function anyOf(decisions) {
  return decisions.includes(true) || (decisions.includes(undefined) ? undefined : false);
}

/** @param {Entry} entry @param {string} dc */
function enqueue(entry, dc) {
  entry.expiresAtMs = Infinity;
  const queue = queues.get(dc) ?? [];
  queue.push(entry);
  if (queues.has(dc)) return;
  queues.set(dc, queue);
  queueMicrotask(async () => {
    while (queue.length) await authorize(queue.splice(0, BATCH_MAX), dc);
    queues.delete(dc);
    redraw();
  });
}

/** @param {Entry[]} batch @param {string} dc */
async function authorize(batch, dc) {
  const wanted = batch.map(({ permission, name }) => {
    const [Resource, Access] = permission.split(":");
    return { Resource, Access, Segment: name };
  });
  try {
    const options = { body: JSON.stringify(wanted), signal: dc ? AbortSignal.timeout(TIMEOUT_MS) : undefined };
    const results = JSON.parse((await request("POST", "internal/acl/authorize", { dc }, options)).text);
    for (const [at, entry] of batch.entries()) {
      Object.assign(entry, { allow: results[at].Allow, expiresAtMs: Date.now() + CACHED_MS });
    }
  } catch (error) {
    // After a refusal, the token has expired or `allow_write_http_from` excludes this browser. Neither can write.
    const isDenied = error instanceof ApiError && error.isDenied;
    for (const entry of batch) {
      if (isDenied) entry.allow = undefined;
      Object.assign(entry, { hasFailed: !isDenied, expiresAtMs: Date.now() + (isDenied ? CACHED_MS : RETRY_MS) });
    }
  }
}
