/** Policies, which have the rules, and roles, which bundle policies. Both are the same in all datacenters. */

import { deleteUnchanged, path, send, update } from "../lib/api.js";
import { html } from "../lib/html.js";
import { unlessHint } from "../lib/input.js";
import { watch } from "../lib/live.js";
import { choose, linkWith, parameter } from "../lib/route.js";
import { button, codeField, searchBox, searched, textField } from "../parts/controls.js";
import { confirmDeletion, openDialog } from "../parts/dialog.js";
import { card, chips, facts, heading } from "../parts/layout.js";
import { may, primary } from "../parts/permissions.js";
import { ACL_READ, ACL_WRITE } from "../parts/reads.js";
import { answered, chosenRow, missing, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";
import { checkDatacenters, checkOwnGrants, checkOwnLink, checkRules, checkRulesThatName } from "./acl-doubts.js";
import { chosenGrants, grantChips, grantFields, grantNames, listed } from "./grants.js";
import { holdersCard } from "./policy-holders.js";

/** @import {ACLLink, ACLPolicy, ACLRole} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const EVERYWHERE = "All datacenters";
/** The IDs of global-management and builtin/global-read-only, whose rules nobody can change or delete. */
const BUILT_IN = /^0{8}-0{4}-0{4}-0{4}-0{11}[12]$/;
const EXAMPLE_RULES = 'key_prefix "app/" {\n  policy = "read"\n}\n';

export function policies() {
  /** @type {Feed<ACLPolicy[]>} */
  const feed = watch("acl/policies");
  const create =
    feed.value && mayWrite() && button("New policy", () => editPolicy({ Rules: EXAMPLE_RULES }), "primary");
  return [
    heading("Policies", "The rules that tokens and roles refer to.", create),
    answered(feed, ACL_READ, policyList),
  ];
}

function mayWrite() {
  return may("acl:write", "", primary());
}

/** @param {ACLPolicy[]} unsorted */
function policyList(unsorted) {
  const all = unsorted.toSorted((a, b) => a.Name.localeCompare(b.Name));
  const chosen = chosenRow(all);
  const policyLink = (/** @type {ACLPolicy} */ policy) => html`
    <a class="entry" href=${linkWith({ name: policy.Name })} aria-current=${policy === chosen}>${policy.Name}</a>`;
  return html`
    <div class="with-index">
      <section class="card">
        <header>${searchBox("Search names")}</header>
        ${table(
          "Policies",
          searched(all, ({ Name }) => Name),
          [{ name: "Name", cell: policyLink }],
        )}
      </section>
      <div class="stack">${chosen ? answered(watch(path`acl/policy/${chosen.ID}`), ACL_READ, policyCards) : policyCards(null)}</div>
    </div>`;
}

/** @param {ACLPolicy | null} policy */
function policyCards(policy) {
  if (!policy) return missing("policy", parameter("name"));
  const properties = facts([
    ["Description", policy.Description],
    ["Valid in", chips(policy.Datacenters) || "All datacenters"],
  ]);
  const actions = BUILT_IN.test(policy.ID)
    ? chips(["Built in"])
    : mayWrite() && [button("Edit", () => editPolicy(policy)), button("Delete", () => remove("policy", policy))];
  return [
    card(policy.Name, properties, actions),
    card("Rules", html`<pre class="padded">${policy.Rules?.trim()}</pre>`),
    holdersCard(policy),
  ];
}

/** @param {Partial<ACLPolicy>} policy One without an ID is created. */
function editPolicy(policy) {
  openDialog({
    title: policy.ID ? "Edit the policy" : "New policy",
    rights: ACL_WRITE,
    content: () => [
      textField("Name", "Name", policy.Name, { required: true }),
      textField("Description", "Description", policy.Description),
      codeField("Rules", "Rules", policy.Rules),
      textField("Valid in", "Datacenters", policy.Datacenters?.join(", "), { hint: EVERYWHERE }),
    ],
    async submit(fields) {
      const changed = { ...fields, Datacenters: listed(unlessHint(fields.Datacenters, EVERYWHERE)) };
      if (fields.Rules !== policy.Rules) await checkRules(fields.Rules);
      await checkDatacenters(changed.Datacenters.filter((name) => !policy.Datacenters?.includes(name)));
      if (policy.Name && policy.Name !== fields.Name) await checkRulesThatName("policy", policy.Name);
      const grantsTheSame =
        fields.Rules === policy.Rules && String(changed.Datacenters) === String(policy.Datacenters ?? []);
      if (policy.ID && !grantsTheSame) await checkOwnLink("policy", policy.ID);
      if (policy.ID) await update(path`acl/policy/${policy.ID}`, policy, changed, primary());
      else await send("PUT", "acl/policy", {}, changed);
      choose({ name: fields.Name });
      return `Saved the policy ${fields.Name}.`;
    },
  });
}

export function roles() {
  /** @type {Feed<ACLRole[]>} */
  const feed = watch("acl/roles");
  const create = feed.value && mayWrite() && button("New role", () => editRole({}), "primary");
  return [heading("Roles", "Sets of policies that several tokens share.", create), answered(feed, ACL_READ, roleList)];
}

/** @param {ACLRole[]} all */
function roleList(all) {
  if (!all.length) return statePage("person", "No roles", "A role lets you change the rights of many tokens at once.");
  const rows = searched(all, (role) => `${role.Name} ${role.Description} ${grantNames(role).join(" ")}`);
  return html`
    <section class="card">
      <header class="filters">${searchBox("Search names and policies")}</header>
      ${table("Roles", rows, [
        { name: "Role", cell: (role) => html`<strong>${role.Name}</strong>` },
        { name: "Permissions from", cell: grantChips },
        { name: "Description", kind: "wide", cell: (role) => role.Description },
        {
          name: "Actions",
          kind: "actions",
          cell: (role) =>
            mayWrite() && [button("Edit", () => editRole(role)), button("Delete", () => remove("role", role))],
        },
      ])}
    </section>`;
}

/** @param {Partial<ACLRole>} role One without an ID is created. */
function editRole(role) {
  openDialog({
    title: role.ID ? "Edit the role" : "New role",
    rights: ACL_WRITE,
    content: () => [
      textField("Name", "Name", role.Name, { required: true }),
      textField("Description", "Description", role.Description),
      grantFields(role, ["Policies"]),
    ],
    async submit(fields) {
      const grants = { ...chosenGrants(fields, role), Roles: undefined };
      const changed = { ...role, Name: fields.Name, Description: fields.Description, ...grants };
      if (role.Name && role.Name !== fields.Name) await checkRulesThatName("role", role.Name);
      if (role.ID) await checkOwnGrants("role", role.ID, role, grants);
      if (role.ID) await update(path`acl/role/${role.ID}`, role, changed, primary());
      else await send("PUT", "acl/role", {}, changed);
      return `Saved the role ${fields.Name}.`;
    },
  });
}

/** @param {"policy" | "role"} kind @param {ACLLink} row */
function remove(kind, row) {
  const consequence = "All tokens that have it lose these rights.";
  confirmDeletion(`the ${kind} ${row.Name}`, consequence, ACL_WRITE, async () => {
    await checkRulesThatName(kind, row.Name);
    await checkOwnLink(kind, row.ID);
    await deleteUnchanged(path`acl/${kind}/${row.ID}`, row, primary());
    choose({ name: "" });
  });
}
