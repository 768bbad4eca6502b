/** Asks before an ACL object is saved that the API accepts, but that would grant nothing. */

import { request, send } from "../lib/api.js";
import { askFirst } from "../lib/doubts.js";
import { sentence, someNames } from "../lib/format.js";
import { MENU_SITES_MAX } from "../parts/controls.js";
import { primary } from "../parts/permissions.js";
import { agentFeed } from "../parts/reads.js";

/** @import {ACLBindingRule, ACLLink} from "../../types/api.js" */

const TIMEOUT_MS = 5000;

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
