/** Lists everything that has a policy: roles, tokens, and the binding rules that give it to future logins. */

import { watch } from "../lib/live.js";
import { link } from "../lib/route.js";
import { chosenDatacenter, datacenterPicker } from "../parts/controls.js";
import { anchor, card, note } from "../parts/layout.js";
import { primary } from "../parts/permissions.js";
import { ACL_READ } from "../parts/reads.js";
import { answered } from "../parts/states.js";
import { table } from "../parts/table.js";
import { tokenName } from "./grants.js";

/** @import {ACLBindingRule, ACLLink, ACLRole, ACLTokenListStub} from "../../types/api.js" */
/** @import {Grants} from "../../types/page.js" */
/** @import {Feed} from "../lib/live.js" */
/** @typedef {{kind: string, name: string, address: string, through: string[]}} Holder */

/** @param {ACLLink} policy */
export function holdersCard(policy) {
  const dc = chosenDatacenter();
  /** @type {Feed<ACLRole[]>} */
  const roles = watch("acl/roles");
  /** @type {Feed<ACLTokenListStub[]>} */
  const tokens = watch("acl/tokens", { dc });
  /** @type {Feed<ACLBindingRule[]>} */
  const rules = watch("acl/binding-rules", { dc });
  // Without one of the lists, the others would pass for all holders.
  const content = answered(roles, ACL_READ, (roles) =>
    answered(tokens, ACL_READ, (tokens) =>
      answered(rules, ACL_READ, (rules) => holderTable(holders(policy, roles, tokens, rules, dc))),
    ),
  );
  const global = dc === primary() ? "" : ` ${primary()} has all global tokens, and a branch has none.`;
  const limits = note(`Other datacenters have their own local tokens and auth methods.${global}`);
  return card(`Used by, in ${dc}`, [content, limits], datacenterPicker());
}

/** @param {Holder[]} rows */
function holderTable(rows) {
  return table(
    "Holders",
    rows,
    [
      { name: "Holder", cell: ({ address, name }) => anchor(address, name) },
      { name: "Kind", cell: ({ kind }) => kind },
      { name: "Has it", cell: ({ through }) => through.join(", ") },
    ],
    "No role, token or binding rule has this policy.",
  );
}

/**
 * @param {ACLLink} policy
 * @param {ACLRole[]} allRoles
 * @param {ACLTokenListStub[]} tokens
 * @param {ACLBindingRule[]} rules
 * @param {string} dc The datacenter of the tokens and rules.
 * @returns {Holder[]}
 */
export function holders(policy, allRoles, tokens, rules, dc) {
  const hasIt = (/** @type {Grants} */ { Policies }) => Boolean(Policies?.some(({ ID }) => ID === policy.ID));
  const roles = allRoles.filter(hasIt);
  // The servers let no claim choose a built-in policy, or a role that has one.
  const isBuiltin = /^0{8}-0{4}-0{4}-0{4}-0{11}[12]$/.test(policy.ID);
  const mayReach = (/** @type {ACLBindingRule} */ { BindName }) => !(isBuiltin && BindName.includes("${"));
  /** @param {boolean} isDirect @param {(role: ACLRole) => unknown} hasRole */
  const through = (isDirect, hasRole) => [
    ...(isDirect ? ["directly"] : []),
    ...roles.filter(hasRole).map(({ Name }) => `through the role ${Name}`),
  ];
  return [
    ...roles.map(({ Name }) => ({
      kind: "Role",
      name: Name,
      address: link("roles", { q: Name }),
      through: ["directly"],
    })),
    ...tokens.map((token) => ({
      kind: "Token",
      name: tokenName(token),
      address: link("tokens", { dc, accessor: token.AccessorID }),
      through: through(hasIt(token), (role) => token.Roles?.some(({ ID }) => ID === role.ID)),
    })),
    ...rules.filter(mayReach).map((rule) => ({
      kind: rule.BindName.includes("${") ? "Logins, depending on their claims" : "Logins",
      name: rule.AuthMethod,
      address: link("auth-methods", { dc, name: rule.AuthMethod }),
      through: through(mayBind(rule, "policy", policy.Name), (role) => mayBind(rule, "role", role.Name)),
    })),
  ].filter((holder) => holder.through.length > 0);
}

/**
 * Returns true if a rule can give this policy or role. A placeholder such as `${value.team}` can become any text.
 * @param {ACLBindingRule} rule
 * @param {"policy" | "role"} type
 * @param {string} name
 */
function mayBind({ BindType, BindName }, type, name) {
  const literals = BindName.split(/\$\{[^}]*\}/).map((text) => text.replace(/\W/g, "\\$&"));
  return BindType === type && new RegExp(`^${literals.join(".*")}$`, "i").test(name);
}
