/** The auth methods of one datacenter, and their binding rules. */

import { deleteUnchanged, path, send, update } from "../lib/api.js";
import { date } from "../lib/format.js";
import { html } from "../lib/html.js";
import { endOfDayMs, HIDDEN, lastDayOf, parseDuration, parseJson, shownJson, unlessHint } from "../lib/input.js";
import { watch } from "../lib/live.js";
import { choose, link, linkWith, parameter } from "../lib/route.js";
import { button, chosenDatacenter, codeField, datacenterPicker, selectField, textField } from "../parts/controls.js";
import { copyable } from "../parts/copy.js";
import { confirmDeletion, openDialog } from "../parts/dialog.js";
import { anchor, card, facts, heading, note } from "../parts/layout.js";
import { may, primary } from "../parts/permissions.js";
import { ACL_READ, ACL_WRITE } from "../parts/reads.js";
import { redirectAddress } from "../parts/sign-in.js";
import { answered, chosenRow, missing, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";
import { checkBinding, checkOwnLogin } from "./acl-doubts.js";

/** @import {ACLAuthMethod, ACLBindingRule} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

const LIFETIME = "Tokens expire after";
const LAST_DAY = "Last day of logins and their tokens";
const BIND_TYPES = ["service", "node", "role", "policy", "templated-policy"];
const EVERY_LOGIN = "Every login";
const NEXT_LOGIN = "your next login may fail, or get other permissions";

export function authMethods() {
  const dc = chosenDatacenter();
  /** @type {Feed<ACLAuthMethod[]>} */
  const feed = watch("acl/auth-methods", { dc });
  const tools = !feed.error?.isWithoutAcls && [
    datacenterPicker(),
    feed.value && may("acl:write", "", dc) && button("New auth method", () => editMethod({}, dc), "primary"),
  ];
  return [
    heading("Auth methods", "Programs log in with these, and get a token.", tools),
    answered(feed, ACL_READ, (all) => methodList(all, dc)),
  ];
}

/** @param {ACLAuthMethod[]} all @param {string} dc */
function methodList(all, dc) {
  if (!all.length && !parameter("name"))
    return statePage("lock", "No auth methods", "With one, programs exchange their JWTs for tokens.");
  const chosen = chosenRow(all);
  const entry = (/** @type {ACLAuthMethod} */ method) => html`
    <a class="entry" href=${linkWith({ name: method.Name })} aria-current=${method === chosen}>${method.Name}</a>`;
  const cards = (/** @type {ACLAuthMethod | null} */ method) =>
    method ? methodCards(method, dc) : missing("auth method", parameter("name"), { dc });
  return html`
    <div class="with-index">
      <section class="card">${table("Auth methods", all, [{ name: "Name", cell: entry }])}</section>
      <div class="stack">${chosen ? answered(watch(path`acl/auth-method/${chosen.Name}`, { dc }), ACL_READ, cards) : cards(null)}</div>
    </div>`;
}

/** @param {ACLAuthMethod} method @param {string} dc */
function methodCards(method, dc) {
  const { Name } = method;
  const properties = facts([
    ["Type", method.Type],
    ["Description", method.Description],
    ["Tokens are valid in", method.TokenLocality === "global" ? "All datacenters" : dc],
    ["Tokens expire", method.MaxTokenTTL ? `After ${method.MaxTokenTTL}` : !method.MaxExpirationTime && "Never"],
    ["Logins and tokens end", method.MaxExpirationTime && date(method.MaxExpirationTime)],
    ["Redirect address of this console", method.Type === "oidc" && copyable(redirectAddress())],
    ["Issued", anchor(link("tokens", { dc, q: Name }), "Tokens")],
  ]);
  const remove = () =>
    confirmDeletion(
      `the auth method ${Name}`,
      "Its binding rules and all its tokens are deleted too.",
      ACL_WRITE,
      async () => {
        await checkOwnLogin(Name, dc);
        await deleteUnchanged(path`acl/auth-method/${Name}`, method, dc);
        choose({ name: "" });
      },
    );
  /** @type {Feed<ACLBindingRule[]>} */
  const rules = watch("acl/binding-rules", { dc, authmethod: Name });
  const mayWrite = may("acl:write", "", dc);
  return [
    card(Name, properties, mayWrite && [button("Edit", () => editMethod(method, dc)), button("Delete", remove)]),
    card(
      "Binding rules",
      answered(rules, ACL_READ, (all) => ruleList(all, dc)),
      mayWrite && button("New rule", () => editRule({ AuthMethod: Name }, dc)),
    ),
    card("Configuration", html`<pre class="padded">${shownJson(method.Config)}</pre>`),
  ];
}

/** Returns the settings with which a new method begins. @param {string} type */
export function exampleOf(type) {
  const issuer = "https://issuer.example";
  if (type === "kubernetes") return { Host: "https://kubernetes.example:6443", CACert: "", ServiceAccountJWT: "" };
  if (type === "jwt") return { JWKSURL: `${issuer}/keys`, BoundAudiences: ["consul"], ClaimMappings: { sub: "name" } };
  return { OIDCDiscoveryURL: issuer, OIDCClientID: "", OIDCClientSecret: "", AllowedRedirectURIs: [redirectAddress()] };
}

/**
 * Reads the lifetime of tokens and their last day. A day in the field of the lifetime is a last day, too.
 * @param {Record<string, string>} fields
 * @param {Partial<ACLAuthMethod>} method
 * @param {boolean} mayBeEndless
 */
export function chosenExpiry({ MaxTokenTTL: lifetime, lastDay }, method, mayBeEndless) {
  const hasDay = !Number.isNaN(endOfDayMs(lifetime.trim()));
  const MaxTokenTTL = hasDay ? method.MaxTokenTTL : parseDuration(lifetime, LIFETIME, { mayBeEndless });
  const stored = method.MaxExpirationTime;
  const storedDay = stored ? lastDayOf(stored) : "";
  const typed = unlessHint(lastDay, "None").trim();
  if (hasDay && ![storedDay, lifetime.trim()].includes(typed)) throw new Error(`Give a day only in "${LAST_DAY}".`);
  const day = hasDay ? lifetime.trim() : typed;
  if (day === storedDay) return { MaxTokenTTL, MaxExpirationTime: stored };
  if (!day) return { MaxTokenTTL, MaxExpirationTime: "never" };
  if (!(endOfDayMs(day) > Date.now())) throw new Error("The last day must be today or later, as YYYY-MM-DD.");
  return { MaxTokenTTL, MaxExpirationTime: new Date(endOfDayMs(day)).toISOString() };
}

/**
 * Only the primary issues global tokens, and the tokens of people are always global.
 * @param {string} type
 * @param {string} dc
 * @returns {[string, string][]}
 */
function localities(type, dc) {
  /** @type {[string, string][]} */
  const global = dc === primary() ? [["global", "All datacenters"]] : [];
  return type === "oidc" && global.length ? global : [["local", dc], ...global];
}

/**
 * @param {Partial<ACLAuthMethod>} method
 * @param {string} dc
 * @param {Record<string, string | undefined>} typed
 */
function methodFields(method, dc, typed) {
  const type = method.Type ?? typed.Type ?? "jwt";
  const locality = type === "oidc" ? "global" : (typed.TokenLocality ?? method.TokenLocality ?? "local");
  const lastDay = method.MaxExpirationTime && lastDayOf(method.MaxExpirationTime);
  const redirect = html`
    <p>Register this redirect address at the provider, and keep it in <code>AllowedRedirectURIs</code>:</p>
    ${copyable(redirectAddress())}`;
  return [
    !method.Name && textField("Name", "Name", "", { required: true }),
    !method.Name && selectField("Type", "Type", ["jwt", "kubernetes", ...(dc === primary() ? ["oidc"] : [])]),
    textField("Description", "Description", method.Description),
    selectField("Tokens are valid in", "TokenLocality", localities(type, dc), locality),
    type === "oidc" &&
      html`<p class="muted">The tokens of people are valid in all datacenters. To limit them, use policies that are valid only in some.</p>`,
    textField(LIFETIME, "MaxTokenTTL", method.MaxTokenTTL, {
      hint: `Such as 8h or 30d. The default is ${type === "oidc" ? "12h" : "never"}`,
    }),
    textField(LAST_DAY, "lastDay", lastDay, { hint: "None, or YYYY-MM-DD. Earlier tokens keep their expiry" }),
    codeField(
      "Configuration",
      "Config",
      typed.Config ?? (method.Name ? shownJson(method.Config) : JSON.stringify(exampleOf(type), null, 2)),
      8,
    ),
    type === "oidc" && redirect,
  ];
}

/**
 * @param {Partial<ACLAuthMethod>} method One without a name is created.
 * @param {string} dc
 */
function editMethod(method, dc) {
  openDialog({
    title: method.Name ? "Edit the auth method" : "New auth method",
    rights: ACL_WRITE,
    content: (typed) => methodFields(method, dc, typed),
    async submit(fields) {
      const expiry = chosenExpiry(fields, method, (method.Type ?? fields.Type) !== "oidc");
      const Config = parseJson(fields.Config, "Configuration", (key, value) =>
        value === HIDDEN ? method.Config?.[key] : value,
      );
      const changed = { ...method, ...fields, Config, ...expiry, lastDay: undefined };
      const name = method.Name ?? fields.Name;
      const endpoint = path`acl/auth-method/${name}`;
      const admitsTheSame =
        JSON.stringify(Config) === JSON.stringify(method.Config) &&
        [method.MaxExpirationTime, "never"].includes(expiry.MaxExpirationTime);
      if (method.Name && !admitsTheSame) await checkOwnLogin(name, dc, NEXT_LOGIN);
      if (method.Name) await update(endpoint, method, changed, dc);
      else if (await send("GET", endpoint, { dc })) throw new Error(`${name} exists already. Choose another name.`);
      else await send("PUT", endpoint, { dc, cas: 0 }, changed);
      choose({ name });
      return `Saved the auth method ${name}.`;
    },
  });
}

/** @param {ACLBindingRule[]} all @param {string} dc */
function ruleList(all, dc) {
  if (!all.length) return note("Without a binding rule, nobody can log in.");
  const remove = (/** @type {ACLBindingRule} */ rule) =>
    confirmDeletion("the binding rule", "Tokens of earlier logins keep their permissions.", ACL_WRITE, async () => {
      await checkOwnLogin(rule.AuthMethod, dc, NEXT_LOGIN);
      await deleteUnchanged(path`acl/binding-rule/${rule.ID}`, rule, dc);
    });
  return table("Binding rules", all, [
    { name: "Grants", cell: (rule) => `${rule.BindType}: ${rule.BindName} ${rule.BindVars?.Name ?? ""}` },
    { name: "To", cell: (rule) => (rule.Selector ? html`<span class="mono">${rule.Selector}</span>` : EVERY_LOGIN) },
    { name: "Description", kind: "wide", cell: (rule) => rule.Description },
    {
      name: "Actions",
      kind: "actions",
      cell: (rule) =>
        may("acl:write", "", dc) && [button("Edit", () => editRule(rule, dc)), button("Delete", () => remove(rule))],
    },
  ]);
}

/** Returns a text that is equal for rules that grant the same. @param {Partial<ACLBindingRule>} rule */
function effectOf({ Selector = "", BindType, BindName, BindVars }) {
  return JSON.stringify([Selector, BindType, BindName, BindVars?.Name]);
}

/**
 * @param {Partial<ACLBindingRule>} rule One without an ID is created.
 * @param {string} dc
 */
function editRule(rule, dc) {
  openDialog({
    title: rule.ID ? "Edit the binding rule" : "New binding rule",
    rights: ACL_WRITE,
    content: () => [
      textField("Description", "Description", rule.Description),
      textField("Selector", "Selector", rule.Selector, { hint: EVERY_LOGIN }),
      selectField("Grants a", "BindType", BIND_TYPES, rule.BindType),
      textField("With the name", "BindName", rule.BindName, { required: true, hint: "${value.name}" }),
      textField("Template variable", "variable", rule.BindVars?.Name, { hint: "Only for a templated policy" }),
    ],
    async submit({ variable, ...fields }) {
      await checkBinding(fields);
      const Selector = unlessHint(fields.Selector, EVERY_LOGIN);
      const changed = { ...rule, ...fields, Selector, BindVars: variable ? { Name: variable } : undefined };
      if (rule.ID && effectOf(changed) !== effectOf(rule)) await checkOwnLogin(rule.AuthMethod ?? "", dc, NEXT_LOGIN);
      if (rule.ID) await update(path`acl/binding-rule/${rule.ID}`, rule, changed, dc);
      else await send("PUT", "acl/binding-rule", { dc }, changed);
      return "Saved the binding rule.";
    },
  });
}
