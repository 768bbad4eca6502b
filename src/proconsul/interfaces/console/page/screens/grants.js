/** The policies, roles and service identities that a token or a role has: as a list, and as fields of a form. */

import { html } from "../lib/html.js";
import { watch } from "../lib/live.js";
import { textField } from "../parts/controls.js";
import { chips } from "../parts/layout.js";

/** @import {ACLLink, ACLTemplatedPolicy, ACLToken} from "../../types/api.js" */
/** @import {Grants} from "../../types/page.js" */

/** @param {Pick<ACLToken, "AccessorID" | "Description" | "Name">} token */
export function tokenName({ Name, Description, AccessorID }) {
  return Name || Description || `Token ${AccessorID.slice(0, 8)}`;
}

/** @param {Grants} grants */
export function grantNames({ Policies, Roles, ServiceIdentities, NodeIdentities, TemplatedPolicies }) {
  return [
    ...(Policies ?? []).map(({ Name }) => Name),
    ...(Roles ?? []).map(({ Name }) => `role: ${Name}`),
    ...(ServiceIdentities ?? []).map(({ ServiceName }) => `service: ${ServiceName}`),
    ...(NodeIdentities ?? []).map(({ NodeName }) => `node: ${NodeName}`),
    ...(TemplatedPolicies ?? []).map(templateText),
  ];
}

/**
 * Returns the names of the grants that a result of `chosenGrants` lacks.
 * @param {Grants} before
 * @param {Partial<ReturnType<typeof chosenGrants>>} after
 */
export function lostGrants(before, { Policies = [], Roles = [], ...identities }) {
  const isDropped = (/** @type {ACLLink} */ link) => ![...Policies, ...Roles].some(({ ID }) => ID === link.ID);
  const kept = grantNames({
    ServiceIdentities: identities.ServiceIdentities,
    TemplatedPolicies: identities.TemplatedPolicies,
  });
  const links = { Policies: before.Policies?.filter(isDropped), Roles: before.Roles?.filter(isDropped) };
  return grantNames({ ...before, ...links, NodeIdentities: [] }).filter((name) => !kept.includes(name));
}

/** @param {ACLTemplatedPolicy} policy */
function templateText({ TemplateName, TemplateVariables }) {
  return TemplateVariables?.Name ? `${TemplateName}:${TemplateVariables.Name}` : TemplateName;
}

/** @param {Grants} grants */
export function grantChips(grants) {
  return chips(grantNames(grants), 4);
}

/**
 * The fields for `chosenGrants`.
 * @param {Grants} grants
 * @param {("Policies" | "Roles")[]} kinds
 */
export function grantFields(grants, kinds) {
  const services = grants.ServiceIdentities?.map(({ ServiceName }) => ServiceName).join(", ");
  return [
    kinds.map((kind) => checkboxes(kind, grants[kind] ?? [])),
    textField("Service identities", "services", services, { hint: "Names of services, separated by commas" }),
    textField("Templated policies", "templates", grants.TemplatedPolicies?.map(templateText).join(", "), {
      hint: "Such as builtin/dns, builtin/node:web-1",
    }),
  ];
}

/**
 * The present links always have a box, so that saving before the list has loaded loses none.
 * @param {string} kind
 * @param {ACLLink[]} present
 */
function checkboxes(kind, present) {
  /** @type {ACLLink[]} */
  const known = watch(`acl/${kind.toLowerCase()}`).value ?? [];
  const others = known.filter(({ ID }) => !present.some((chosen) => chosen.ID === ID));
  const all = [...present, ...others.sort((a, b) => a.Name.localeCompare(b.Name))];
  return (
    all.length > 0 &&
    html`
    <fieldset class="choices">
      <legend>${kind}</legend>
      ${all.map(
        (item) => html`
        <label key=${item.ID}>
          <input type="checkbox" name="${kind} ${item.ID}" checked=${present.includes(item)} />${item.Name}
        </label>`,
      )}
    </fieldset>`
  );
}

/**
 * Reads the form. Identities that stay keep their datacenters.
 * @param {Record<string, string>} fields
 * @param {Grants} before
 */
export function chosenGrants(fields, before) {
  const ticked = Object.keys(fields).map((name) => name.split(" "));
  const links = (/** @type {string} */ wanted) => ticked.filter(([kind]) => kind === wanted).map(([, ID]) => ({ ID }));
  const ServiceIdentities = listed(fields.services).map(
    (name) => before.ServiceIdentities?.find(({ ServiceName }) => ServiceName === name) ?? { ServiceName: name },
  );
  const TemplatedPolicies = listed(fields.templates).flatMap((text) => {
    const [TemplateName, Name] = text.split(/:(.*)/);
    const kept = before.TemplatedPolicies?.filter((policy) => templateText(policy) === text);
    return kept?.length ? kept : { TemplateName, TemplateVariables: Name ? { Name } : undefined };
  });
  return { Policies: links("Policies"), Roles: links("Roles"), ServiceIdentities, TemplatedPolicies };
}

/**
 * Returns the names in a text, which commas or spaces separate.
 * @param {string} text
 */
export function listed(text) {
  return text.split(/[\s,]+/).filter(Boolean);
}
