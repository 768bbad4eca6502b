/** Tokens, and the answer to "what may this token do?". */

import { deleteUnchanged, path, send, update } from "../lib/api.js";
import { count, date, relative } from "../lib/format.js";
import { html } from "../lib/html.js";
import { parseDuration } from "../lib/input.js";
import { poll, watch } from "../lib/live.js";
import { choose, link, parameter } from "../lib/route.js";
import {
  button,
  chosenDatacenter,
  datacenterPicker,
  searchBox,
  searched,
  selectField,
  submitted,
  textField,
} from "../parts/controls.js";
import { copyable } from "../parts/copy.js";
import { confirmDeletion, openDialog, openResult } from "../parts/dialog.js";
import { status } from "../parts/icons.js";
import { anchor, card, chips, facts, heading, note, notice, prose, shortcut } from "../parts/layout.js";
import { may, primary } from "../parts/permissions.js";
import { ACL_READ, ACL_WRITE, agentFeed, ownTokenFeed } from "../parts/reads.js";
import { answered, missing } from "../parts/states.js";
import { table } from "../parts/table.js";
import { checkOwnGrants } from "./acl-doubts.js";
import { chosenGrants, grantChips, grantFields, grantNames, tokenName } from "./grants.js";

/** @import {ACLRole, ACLToken, EffectiveRule, TokenPermissions} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const ANONYMOUS = "00000000-0000-0000-0000-000000000002";
const UUID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;
const COLLATOR = new Intl.Collator("en", { numeric: true });
const NAMED = ["key", "service", "intention", "node", "session", "agent", "event", "query"];
const NAMELESS = ["acl", "keyring", "mesh", "operator", "peering"];

/** The accessor of the token whose secret the user has asked to see. */
let revealed = "";

export function tokens() {
  const dc = chosenDatacenter();
  if (parameter("accessor")) return token(parameter("accessor"), dc);
  /** @type {Feed<ACLToken[]>} */
  const feed = watch("acl/tokens", { dc }, { decode: (text) => JSON.parse(text).sort(byName) });
  const tools = !feed.error?.isWithoutAcls && [
    html`<a href=${link("tokens", { dc, accessor: "self" })}>What may my token do?</a>`,
    datacenterPicker(),
    feed.value && scopes(dc).length > 0 && button("New token", () => edit({}, dc), "primary"),
  ];
  return [
    heading("Tokens", "Open a token to see what it may do.", tools),
    answered(feed, ACL_READ, (all) => tokenList(all, dc)),
  ];
}

/**
 * Returns the choices of where a new token is valid.
 * @param {string} dc
 */
function scopes(dc) {
  /** @type {[string, string][]} */
  const all = [
    ["", "All datacenters"],
    [dc, dc],
  ];
  return all.filter(([local]) => mayWrite(local));
}

/**
 * As in Consul, an agent writes only the local tokens of its own datacenter, whatever `?dc=` says.
 * @param {string} local The datacenter of a local token, or "" for a global one.
 */
function mayWrite(local) {
  return ["", agentFeed().value?.Datacenter].includes(local) && may("acl:write", "", local || primary());
}

/** @param {ACLToken} a @param {ACLToken} b */
function byName(a, b) {
  return COLLATOR.compare(tokenName(a), tokenName(b)) || COLLATOR.compare(a.AccessorID, b.AccessorID);
}

/** @param {ACLToken[]} all @param {string} dc */
function tokenList(all, dc) {
  /** @type {ACLRole[]} */
  const roles = watch("acl/roles").value ?? [];
  const ofRoles = new Map(roles.map((role) => [role.ID, grantNames(role)]));
  const rows = searched(all, (row) => {
    const inherited = row.Roles?.map(({ ID }) => ofRoles.get(ID));
    return [row.AccessorID, row.Name, row.Description, row.AuthMethod, grantNames(row), inherited].flat(2).join(" ");
  });
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search descriptions, accessors and policies")}
        <span class="muted" role="status">${count(rows.length, "token")}</span>
      </header>
      ${table("Tokens", rows, [
        { name: "Token", cell: (row) => anchor(link("tokens", { dc, accessor: row.AccessorID }), tokenName(row)) },
        { name: "Permissions from", cell: grantChips },
        { name: "Valid in", kind: "wide", width: "16%", cell: (row) => (row.Local ? dc : "All datacenters") },
        {
          name: "Expires",
          kind: "wide",
          width: "16%",
          cell: (row) => (row.ExpirationTime ? relative(row.ExpirationTime) : "Never"),
        },
      ])}
    </section>`;
}

/**
 * @param {string} accessor It is "self" for the user's own token.
 * @param {string} dc
 */
function token(accessor, dc) {
  /** @type {Feed<ACLToken | null>} */
  const feed = watch(path`acl/token/${accessor}`, { dc });
  const whose = { dc, accessor: accessor === "self" ? "" : accessor };
  const title = feed.value ? tokenName(feed.value) : "Token";
  const head = heading(title, shortcut(link("tokens", { dc }), "← All tokens"), datacenterPicker());
  // As in Consul, reading a missing token gets 403. Only the read of its rules tells that from a refusal.
  const isMissing = accessor !== "self" && (!UUID.test(accessor) || rulesFeed(whose).value === null);
  if (isMissing) return [head, missing("token", accessor, { dc })];
  return [
    head,
    html`
      <div class="with-aside">
        <div class="stack">${trial(whose)}${card(`What it may do in ${dc}`, rules(whose))}</div>
        <div class="stack">${answered(feed, ACL_READ, (row) => row && properties(row, dc))}</div>
      </div>`,
  ];
}

/** @param {ACLToken} row @param {string} dc */
function properties(row, dc) {
  const secret =
    revealed === row.AccessorID ? copyable(row.SecretID ?? "") : button("Show", () => (revealed = row.AccessorID));
  const content = facts([
    ["Accessor", html`<code>${row.AccessorID}</code>`],
    ["Secret", row.SecretID !== "<hidden>" && secret],
    ["Permissions from", chips(grantNames(row))],
    ["Valid in", row.Local ? dc : "All datacenters"],
    ["Created", [date(row.CreateTime), row.AuthMethod ? ` by a login with ${row.AuthMethod}` : ""]],
    ["Expires", row.ExpirationTime ? date(row.ExpirationTime) : "Never"],
    ["To change it", row.Local && dc !== agentFeed().value?.Datacenter && `Open the console of an agent in ${dc}`],
  ]);
  const isDeletable = ![ANONYMOUS, ownTokenFeed().value?.AccessorID].includes(row.AccessorID);
  return card(
    "Token",
    content,
    mayWrite(row.Local ? dc : "") && [
      button("Edit", () => edit(row, dc)),
      isDeletable && button("Delete", () => remove(row, dc)),
    ],
  );
}

/**
 * Returns the head of a rule as it is written in a policy.
 * @param {EffectiveRule} rule
 */
function ruleText({ Resource, Name, Prefix }) {
  return NAMELESS.includes(Resource) ? Resource : `${Resource}${Prefix ? "_prefix" : ""} "${Name}"`;
}

/** @param {{dc: string, accessor: string}} whose @returns {Feed<TokenPermissions | null>} */
function rulesFeed(whose) {
  return poll("internal/acl/rights", whose, { everyMs: 5000 });
}

/** @param {{dc: string, accessor: string}} whose */
function rules(whose) {
  return answered(rulesFeed(whose), ACL_READ, (rights) => {
    if (!rights) return "";
    const access = (/** @type {EffectiveRule} */ { Access, Intentions }) =>
      status(Access === "deny" ? "bad" : "good", Intentions ? `${Access}, intentions ${Intentions}` : Access);
    return [
      rights.Rules.length > 0 &&
        table("Rules", rights.Rules, [
          { name: "Rule", cell: (rule) => html`<span class="mono">${ruleText(rule)}</span>` },
          { name: "Access", cell: access },
          { name: "Policies", kind: "wide", cell: (rule) => chips(rule.Policies, 2) },
        ]),
      note(`Where no rule matches, the default policy is \`${rights.DefaultPolicy}\`.`),
    ];
  });
}

/** @param {{dc: string, accessor: string}} whose */
function trial(whose) {
  const [access, resource, name] = ["access", "resource", "name"].map(parameter);
  const query = { ...whose, access, resource, name: NAMED.includes(resource) ? name : "" };
  return html`
    <form class="card inline" onsubmit=${(/** @type {SubmitEvent} */ event) => choose(submitted(event))}>
      ${selectField("May it", "access", ["read", "write", "list"], access)}
      ${selectField("the resource", "resource", [...NAMED, ...NAMELESS], resource)}
      ${textField("with the name", "name", name)}
      <button>Try</button>
    </form>
    ${resource && answered(poll("internal/acl/rights", query, { everyMs: 5000 }), ACL_READ, verdict)}`;
}

/** @param {TokenPermissions | null} rights */
function verdict(rights) {
  if (!rights?.Trial) return "";
  const { Allow, Rule } = rights.Trial;
  const reason = Rule
    ? `The rule \`${ruleText(Rule)}\` of ${Rule.Policies.join(", ")} decides.`
    : `No single rule decides. The default policy is \`${rights.DefaultPolicy}\`.`;
  return Allow ? notice("good", "Allowed", prose(reason)) : notice("bad", "Denied", prose(reason));
}

/**
 * @param {Partial<ACLToken>} row One without an accessor is created.
 * @param {string} dc
 */
function edit(row, dc) {
  const { AccessorID } = row;
  openDialog({
    title: AccessorID ? "Edit the token" : "New token",
    rights: ACL_WRITE,
    content: () => [
      textField("Description", "Description", row.Description),
      grantFields(row, ["Policies", "Roles"]),
      !AccessorID && selectField("Valid in", "local", scopes(dc)),
      !AccessorID && textField("Expires after", "lifetime", "", { hint: "Never, or a duration such as 8h or 30d" }),
    ],
    async submit(fields) {
      const base = AccessorID
        ? row
        : {
            Local: Boolean(fields.local),
            ExpirationTTL: parseDuration(fields.lifetime, "Expires after", { startsNow: true }),
          };
      const changed = { ...base, Description: fields.Description, ...chosenGrants(fields, row) };
      if (AccessorID) await checkOwnGrants("token", AccessorID, row, changed);
      const saved = AccessorID
        ? await update(path`acl/token/${AccessorID}`, row, changed, row.Local ? dc : primary())
        : await send("PUT", "acl/token", {}, changed);
      if (!AccessorID) {
        const advice = html`<p>Give this secret to the token's user. The token's page shows it again.</p>`;
        openResult(`The secret of ${tokenName(saved)}`, () => [advice, copyable(saved.SecretID)]);
      }
      return `Saved ${tokenName(saved)}.`;
    },
  });
}

/** @param {ACLToken} row @param {string} dc */
function remove(row, dc) {
  confirmDeletion(tokenName(row), "Every program that uses this token loses its access.", ACL_WRITE, async () => {
    await deleteUnchanged(path`acl/token/${row.AccessorID}`, row, row.Local ? dc : primary());
    choose({ accessor: "" });
  });
}
