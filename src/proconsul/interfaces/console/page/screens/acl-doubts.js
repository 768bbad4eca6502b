/** Asks before a change of ACLs that the API accepts, but that would grant nothing, or reduce the user's own access. */

import { path, request, send } from "../lib/api.js";
import { askFirst } from "../lib/doubts.js";
import { sentence, someNames } from "../lib/format.js";
import { MENU_SITES_MAX } from "../parts/controls.js";
import { primary } from "../parts/permissions.js";
import { agentFeed } from "../parts/reads.js";
import { lostGrants } from "./grants.js";

/** @import {ACLBindingRule, ACLLink, ACLPolicy, ACLRole, ACLToken} from "../../types/api.js" */
/** @import {Grants} from "../../types/page.js" */

const TIMEOUT_MS = 5000;
const LOCKOUT = "You may be unable to undo this.";

/** Throws if the rules are invalid, and asks first if some have no effect. @param {string} rules */
export async function checkRules(rules) {
  const { text } = await request("POST", "internal/acl/check-rules", {}, { body: rules });
  const { Error: reason, Warning } = JSON.parse(text);
  if (reason) throw new Error(sentence(reason));
  if (Warning) askFirst(sentence(Warning));
}

/** @param {string[]} names The datacenters that a write adds to a policy. */
export async function checkDatacenters(names) {
  /** @type {string[]} */
  const known = names.length ? await send("GET", "catalog/datacenters") : [];
  const unknown = names.filter((name) => !known.includes(name));
  if (!unknown.length) return;
  const advice = 'Leave "Valid in" empty for all datacenters.';
  askFirst(`No datacenter ${someNames(unknown)} is known, so the policy has no effect there. ${advice}`);
}

/**
 * Returns true if a binding rule can give this name. A variable stands for any text.
 * @param {string} bindName
 * @param {string} name
 */
export function canBind(bindName, name) {
  const literals = bindName.split(/\$\{[^}]*\}/).map((part) => part.replace(/\W/g, "\\$&"));
  return new RegExp(`^${literals.join(".*")}$`, "i").test(name);
}

/** Asks first if a binding rule names a role or policy that does not exist. @param {Record<string, string>} rule */
export async function checkBinding({ BindType, BindName }) {
  const endpoint = { role: "acl/roles", policy: "acl/policies" }[BindType];
  if (!endpoint) return;
  /** @type {ACLLink[]} */
  const existing = await send("GET", endpoint, { stale: 1 });
  if (existing.some(({ Name }) => canBind(BindName, Name))) return;
  askFirst(`No ${BindType} ${BindName} exists, so this rule grants nothing.`);
}

/**
 * Asks first if binding rules name a role or policy that is renamed or deleted. Each datacenter has its own rules.
 * Of many datacenters, it reads only the primary and that of the agent.
 * @param {"policy" | "role"} kind
 * @param {string} name
 */
export async function checkRulesThatName(kind, name) {
  /** @type {string[]} */
  const all = await send("GET", "catalog/datacenters");
  const near = [primary(), agentFeed().value?.Datacenter];
  const sites = all.filter((dc) => all.length <= MENU_SITES_MAX || near.includes(dc)).sort();
  const results = await Promise.allSettled(sites.map((dc) => methodsThatName(kind, name, dc)));
  const methods = results.flatMap((result) => (result.status === "fulfilled" ? result.value : []));
  const unread = all.filter((dc) => results[sites.indexOf(dc)]?.status !== "fulfilled").sort();
  const doubts = [
    methods.length && `A binding rule of ${someNames(methods)} names the ${kind} ${name}. New logins will not get it.`,
    unread.length && `The binding rules of ${someNames(unread)} were not read, and may name the ${kind} ${name}.`,
  ];
  if (doubts.some(Boolean)) askFirst(doubts.filter(Boolean).join(" "));
}

/** @param {string} kind @param {string} name @param {string} dc */
async function methodsThatName(kind, name, dc) {
  const { text } = await request(
    "GET",
    "acl/binding-rules",
    { dc, stale: 1 },
    { signal: AbortSignal.timeout(TIMEOUT_MS) },
  );
  /** @type {ACLBindingRule[]} */
  const rules = JSON.parse(text);
  const naming = rules.filter(({ BindType, BindName }) => BindType === kind && canBind(BindName, name));
  return [...new Set(naming.map(({ AuthMethod }) => `${AuthMethod} in ${dc}`))];
}

/** @returns {Promise<ACLToken>} */
function ownToken() {
  return send("GET", "acl/token/self", { stale: 1 });
}

/**
 * Returns true if the token of this tab is that token, or has that role or policy, also through a role.
 * @param {"token" | "role" | "policy"} kind
 * @param {string} id
 */
async function isInUse(kind, id) {
  const { AccessorID, Roles, Policies } = await ownToken();
  const isNamed = (/** @type {ACLLink[] | null | undefined} */ links) => Boolean(links?.some(({ ID }) => ID === id));
  if (kind !== "policy") return kind === "token" ? AccessorID === id : isNamed(Roles);
  /** @type {(ACLRole | null)[]} */
  const roles = await Promise.all((Roles ?? []).map(({ ID }) => send("GET", path`acl/role/${ID}`, { stale: 1 })));
  return isNamed(Policies) || roles.some((role) => isNamed(role?.Policies));
}

/**
 * Asks first if the token of this tab, or one of its roles, loses something or gets a denial.
 * @param {"token" | "role"} kind
 * @param {string} id
 * @param {Grants} before
 * @param {Parameters<typeof lostGrants>[1]} after
 */
export async function checkOwnGrants(kind, id, before, after) {
  if (!(await isInUse(kind, id))) return;
  const holder = `${kind === "role" ? "a role of " : ""}the token that you are using`;
  const lost = someNames(lostGrants(before, after));
  if (lost) askFirst(`This takes ${lost} off ${holder}. ${LOCKOUT}`);
  const denying = (await addedPolicies(before, after)).find(({ Rules = "" }) => /"deny"/i.test(Rules));
  if (denying) askFirst(`The policy ${denying.Name} has a denial, which can take access off ${holder}. ${LOCKOUT}`);
}

/**
 * Reads the policies that a change adds, directly or through a role.
 * @param {Grants} before
 * @param {Parameters<typeof lostGrants>[1]} after
 * @returns {Promise<ACLPolicy[]>}
 */
async function addedPolicies(before, { Policies = [], Roles = [] }) {
  const held = [...(before.Policies ?? []), ...(before.Roles ?? [])].map(({ ID }) => ID);
  /** @param {"role" | "policy"} kind @param {{ID: string}[]} links */
  async function readNew(kind, links) {
    const added = links.filter(({ ID }) => !held.includes(ID));
    const rows = await Promise.all(added.map(({ ID }) => send("GET", path`acl/${kind}/${ID}`, { stale: 1 })));
    return rows.filter(Boolean);
  }
  const roles = await readNew("role", Roles);
  return readNew("policy", [...Policies, ...roles.flatMap((role) => role.Policies ?? [])]);
}

/**
 * Asks first if the token of this tab has a role or policy that is changed or deleted.
 * @param {"role" | "policy"} kind
 * @param {string} id
 */
export async function checkOwnLink(kind, id) {
  if (await isInUse(kind, id)) askFirst(`The token that you are using has this ${kind}. ${LOCKOUT}`);
}

/**
 * Asks first if the token of this tab is from an auth method that is changed or deleted.
 * @param {string} method
 * @param {string} dc
 */
export async function checkOwnLogin(method, dc, consequence = "this signs you out") {
  const { AuthMethod, Local } = await ownToken();
  if (AuthMethod !== method || dc !== (Local ? agentFeed().value?.Datacenter : primary())) return;
  askFirst(`The token that you are using is from ${method}, so ${consequence}. ${LOCKOUT}`);
}
