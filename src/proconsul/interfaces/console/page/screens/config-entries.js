/** The config entries of the mesh, as JSON. Writes name the version that the user saw. */

import { path, send } from "../lib/api.js";
import { askFirst, contentOf, indexIfUnchanged } from "../lib/doubts.js";
import { number, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { fieldOf, parseJson } from "../lib/input.js";
import { poll, watch } from "../lib/live.js";
import { choose, linkWith, parameter } from "../lib/route.js";
import { button, codeField, searchBox, searched, switcher } from "../parts/controls.js";
import { confirmDeletion, openDialog, openResult } from "../parts/dialog.js";
import { card, heading, prose } from "../parts/layout.js";
import { may, mayAny, primary, readsAll } from "../parts/permissions.js";
import { agentFeed } from "../parts/reads.js";
import { reviewed } from "../parts/review.js";
import { answered, chosenRow, empty, loading, missing } from "../parts/states.js";
import { table } from "../parts/table.js";
import { targetsCard } from "./chain-targets.js";

/** @import {ConfigEntry} from "../../types/page.js" */
/** @import {Feed} from "../lib/live.js" */

const CHANGED = "Somebody else has just changed this entry, so nothing was written. Try again to see their change.";
const COUNTING = { everyMs: 30_000, retryMs: 30_000, decode: (/** @type {string} */ text) => JSON.parse(text).length };
const READ = "`service:read`";
const WRITE = '`service:write` for a service, `intentions:write` for intentions, and otherwise `operator = "write"`';

/** @type {Record<string, string>} What a deletion does, for the kinds that proxies do not simply follow. */
const CONSEQUENCES = {
  "exported-services": "Peers lose all services of this datacenter.",
  "shared-keys": "No key is deleted. The copies become local keys, and get no more changes.",
};

/** @type {Record<string, object>} The kinds, each with the fields with which a new entry begins. */
const KINDS = {
  "service-defaults": { Protocol: "http" },
  "service-resolver": { Failover: { "*": { Datacenters: [] } } },
  "service-failover": { Name: "*", Mode: "nearest" },
  "service-splitter": { Splits: [{ Weight: 100, Service: "" }] },
  "service-router": { Routes: [{ Match: { HTTP: { PathPrefix: "/" } }, Destination: { Service: "" } }] },
  "service-intentions": { Sources: [{ Name: "", Action: "allow" }] },
  "jwt-provider": { Issuer: "", JSONWebKeySet: { Remote: { URI: "" } } },
  "proxy-defaults": { Name: "global", MeshGateway: { Mode: "local" } },
  mesh: { Name: "mesh", TLS: { Incoming: { TLSMinVersion: "TLSv1_2" } } },
  "exported-services": { Name: "default", Services: [{ Name: "", Consumers: [{ Peer: "" }] }] },
  "ingress-gateway": { Listeners: [{ Port: 8080, Protocol: "tcp", Services: [{ Name: "" }] }] },
  "terminating-gateway": { Services: [{ Name: "" }] },
  // An inline-certificate is left out, so that no private key reaches the browser.
  "api-gateway": { Listeners: [{ Name: "http", Port: 80, Protocol: "http" }] },
  "http-route": { Parents: [{ Name: "edge" }], Hostnames: [""], Rules: [{ Services: [{ Name: "" }] }] },
  "tcp-route": { Parents: [{ Name: "edge", SectionName: "" }], Services: [{ Name: "" }] },
  "gateway-policy": { TrustedProxies: [] },
  "route-policy": { RateLimit: { RequestsPerClient: 100 } },
  "datacenter-group": { Datacenters: ["*"] },
  devices: { Devices: [{ Name: "", Address: "", Ports: [""] }] },
  "shared-keys": { Prefix: "", Datacenters: ["*"] },
  "acme-certificate": { Hostnames: [""], AgreeToTerms: false },
};

export function configEntries() {
  const kinds = Object.keys(KINDS);
  /** @type {Feed<number>[]} */
  const counts = kinds.map((name) => poll(path`config/${name}`, { stale: "true" }, COUNTING));
  const isCounted = counts.every(
    (count) => count.error || (count.startedAtMs && count.answeredAtMs >= count.startedAtMs),
  );
  if (!parameter("kind") && isCounted) choose({ kind: kinds.find((_, at) => counts[at].value) ?? kinds[0] });
  const kind = parameter("kind") || kinds[0];
  /** @type {Feed<ConfigEntry[]>} */
  const feed = watch(path`config/${kind}`);
  if (feed.error && !kinds.includes(kind) && counts.some((count) => !count.error)) {
    return [heading("Config entries", ""), missing("kind of entry", kind)];
  }
  const create = mayWrite(kind) && button("New entry", () => edit({ Kind: kind, Name: "", ...KINDS[kind] }), "primary");
  const advice =
    kind === "service-intentions"
      ? "Intentions can exist without such entries. The screen Intentions lists all of them."
      : "The defaults apply.";
  const summary = isLocal({ Kind: kind })
    ? `Each datacenter has its own entry of this kind. This one applies only in ${agentFeed().value?.Datacenter}.`
    : "Protocols, routes, failover and gateways of the mesh, in all datacenters.";
  return [
    heading("Config entries", summary, create),
    switcher(
      "Kind",
      "kind",
      kinds.map((name, at) => [
        name,
        kindLabel(name, (name === kind ? feed.value?.length : undefined) ?? counts[at].value),
      ]),
      parameter("kind"),
      { name: "" },
    ),
    !parameter("kind")
      ? loading()
      : answered(feed, READ, (all) =>
          all?.length || parameter("name")
            ? entries((all ?? []).map(named))
            : empty("entries of this kind", advice, READ),
        ),
  ];
}

/**
 * Decides whether the token may write an entry, or without a name, any entry of the kind.
 * @param {string} kind
 * @param {string} [name]
 */
function mayWrite(kind, name) {
  const dc = isLocal({ Kind: kind }) ? "" : primary();
  if (kind === "shared-keys" || kind === "datacenter-group") return may("operator:write", "", dc);
  if (kind === "devices") return may("acl:write", "", dc);
  const writesMesh = may("mesh:write", "", dc);
  if (!kind.startsWith("service-") || (kind === "service-failover" && name === "*")) return writesMesh;
  const permission = kind === "service-intentions" ? "intention:write" : "service:write";
  if (name !== undefined) return may(permission, name, dc);
  return mayAny(permission, dc) || (kind === "service-failover" && writesMesh);
}

/** @param {string} kind @param {number | undefined} amount */
function kindLabel(kind, amount) {
  const isZeroCertain = readsAll("service") && readsAll("intention") && may("operator:read");
  return [title(kind), " ", amount ? html`<b>${number(amount)}</b>` : isZeroCertain && amount];
}

/**
 * The API omits the name of the entry `mesh`.
 * @param {ConfigEntry} entry
 */
function named(entry) {
  return { ...entry, Name: entry.Name ?? entry.Kind };
}

/** @param {ConfigEntry[]} all */
function entries(all) {
  const chosen = chosenRow(all);
  const entryLink = (/** @type {ConfigEntry} */ entry) => html`
    <a class="entry" href=${linkWith({ name: entry.Name })} aria-current=${entry === chosen}>${entry.Name}</a>`;
  return html`
    <div class="with-index">
      <section class="card">
        <header>${searchBox("Search names")}</header>
        ${table(
          "Entries",
          searched(all, ({ Name }) => Name),
          [{ name: "Name", cell: entryLink }],
        )}
      </section>
      <div class="stack">
        ${chosen ? entryCards(chosen) : missing(parameter("kind"), parameter("name"), { rights: READ })}
      </div>
    </div>`;
}

/** @param {ConfigEntry} entry */
function entryCards(entry) {
  const actions = mayWrite(entry.Kind, entry.Name) && [
    button("Edit", () => edit(entry)),
    button("Delete", () => remove(entry)),
  ];
  return [
    card(entry.Name, html`<pre class="padded">${entryText(entry)}</pre>`, actions),
    entry.Kind.startsWith("service-") && entry.Name !== "*" && targetsCard(entry.Name),
  ];
}

/** @param {ConfigEntry} entry */
function entryText(entry) {
  return JSON.stringify({ ...entry, CreateIndex: undefined, ModifyIndex: undefined }, null, 2);
}

/**
 * Returns the kind and the name of a typed entry. A kind with only one entry needs no name.
 * @param {Record<string, unknown>} typed
 */
export function identityOf(typed) {
  const kind = fieldOf(typed, "Kind");
  return { kind, name: fieldOf(typed, "Name") || fieldOf(KINDS[kind] ?? {}, "Name") };
}

/** @param {ConfigEntry} entry */
function edit(entry) {
  openDialog({
    title: entry.ModifyIndex ? `Edit ${entry.Kind} ${entry.Name}` : "New config entry",
    content: () => codeField("Entry, as JSON", "text", JSON.stringify(contentOf(entry), null, 2), 18),
    rights: WRITE,
    async submit({ text }) {
      const changed = parseJson(text, "Entry");
      const { kind, name } = identityOf(changed);
      const isSame = entry.ModifyIndex && kind === entry.Kind && name === entry.Name;
      if (entry.ModifyIndex && !isSame) askFirst(`This creates another entry, and leaves ${entry.Name} as it is.`);
      const remarks = await reviewed({ Op: "upsert", Entry: changed });
      const cas = isSame ? await storedIndex(entry) : 0;
      if (!(await send("PUT", "config", { cas }, changed))) {
        throw new Error(isSame ? CHANGED : "This entry exists already.");
      }
      choose({ kind, name });
      const saved = `Saved ${kind} ${name}.`;
      // They say which calls have opened, and must not fade before they are read.
      if (remarks.length) openResult(saved, () => remarks.map((remark) => html`<p>${prose(remark)}</p>`));
      return saved;
    },
  });
}

/** @param {ConfigEntry} entry */
function remove(entry) {
  const consequence = CONSEQUENCES[entry.Kind] ?? "Proxies in all datacenters follow at once.";
  confirmDeletion(`${entry.Kind} ${entry.Name}`, consequence, WRITE, async () => {
    const remarks = await reviewed({ Op: "delete", Entry: { Kind: entry.Kind, Name: entry.Name } });
    const cas = await storedIndex(entry);
    if (!(await send("DELETE", path`config/${entry.Kind}/${entry.Name}`, { cas }))) throw new Error(CHANGED);
    choose({ name: "" });
    return remarks;
  });
}

/**
 * Returns true for an entry that belongs to the agent's datacenter, and is not replicated.
 * @param {{Kind: string}} entry
 */
function isLocal({ Kind }) {
  return Kind === "exported-services";
}

/**
 * Returns the index that a write has to name, which is the primary's for a replicated entry. Asks first if the
 * entry has changed.
 * @param {ConfigEntry} seen
 */
async function storedIndex(seen) {
  // The list also has the entries whose names are not allowed in the URL of a read.
  /** @type {ConfigEntry[]} */
  const all = await send("GET", path`config/${seen.Kind}`, { dc: isLocal(seen) ? "" : primary() });
  return indexIfUnchanged(
    seen,
    all.map(named).find(({ Name }) => Name === seen.Name),
  );
}
