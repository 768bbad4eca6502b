/** Shows what all config entries together mean for the callers of a service: its compiled discovery chain. */

import { path } from "../lib/api.js";
import { html } from "../lib/html.js";
import { watch } from "../lib/live.js";
import { link } from "../lib/route.js";
import { chosenDatacenter, datacenterPicker } from "../parts/controls.js";
import { anchor, card } from "../parts/layout.js";
import { answered } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {CompiledDiscoveryChain, DiscoveryChainResult, DiscoveryTarget} from "../../types/api.js" */
/** @import {DiscoveryResolver, ServiceRouteHTTPMatch} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */
/** @typedef {DiscoveryTarget & {requests: string, share: string}} Row */

/** @param {string} name The service. */
export function targetsCard(name) {
  /** @type {Feed<DiscoveryChainResult>} */
  const feed = watch(path`discovery-chain/${name}`, { dc: chosenDatacenter() });
  const content = answered(feed, "`service:read`", ({ Chain }) =>
    table("Targets", targetRows(Chain ?? {}), [
      { name: "Calls", cell: ({ requests }) => requests },
      { name: "Service", cell: serviceCell },
      { name: "Datacenter", cell: ({ Datacenter, Peer }) => (Peer ? `Peer ${Peer}` : Datacenter) },
      { name: "Share", cell: ({ share, RoundTripMs }) => (RoundTripMs ? `${share}, ${RoundTripMs} ms` : share) },
      {
        name: "Gateway mode",
        kind: "wide",
        cell: (target) => target.MeshGateway?.Mode || (target.Peer ? "remote" : "none"),
      },
    ]),
  );
  return card("Where calls can go", content, [html`<span class="muted">from</span>`, datacenterPicker()]);
}

/** @param {DiscoveryTarget} target */
function serviceCell({ Service, ServiceSubset, Peer }) {
  return html`
    ${Peer ? Service : anchor(link("services", { service: Service }), Service)}
    <p class=${ServiceSubset ? "muted" : "muted wide"}>${ServiceSubset ? `Subset ${ServiceSubset}` : "All instances"}</p>`;
}

/**
 * Returns the targets of each route, in the order in which proxies try the routes.
 * @param {CompiledDiscoveryChain} chain
 * @returns {Row[]}
 */
export function targetRows({ StartNode = "", Nodes, Targets }) {
  const routes = Nodes?.[StartNode].Routes ?? [{ NextNode: StartNode }];
  const conditions = routes.map(({ Definition }) => conditionText(Definition?.Match?.HTTP ?? {}));
  const lastUsed = conditions.indexOf(""); // No request gets past a route without a condition.
  return routes.flatMap(({ NextNode = "" }, at) => {
    const isUsed = lastUsed < 0 || at <= lastUsed;
    if (!isUsed && at === routes.length - 1) return []; // The compiler has added this default route.
    const requests = conditions[at] || (at ? "All others" : "All");
    const splits = Nodes?.[NextNode].Splits ?? [{ Weight: 100, NextNode }];
    // The API omits a weight of 0.
    return splits.flatMap(({ Weight = 0, NextNode = "" }) => {
      const choices = inFailoverOrder(Nodes?.[NextNode].Resolver ?? {}, isUsed ? Weight : 0);
      return choices.map(([id, share]) => ({ ...Targets?.[id], requests, share }));
    });
  });
}

/**
 * Returns the ID of each target with the text for its share. A target that gets no calls never fails over.
 * @param {DiscoveryResolver} resolver
 * @param {number} weight In percent.
 */
function inFailoverOrder({ Target = "", Failover }, weight) {
  if (!weight) return [[Target, "0%, no calls"]];
  return [
    [Target, `${weight}%`],
    ...(Failover?.Targets ?? []).map((id, at) => [id, `Failover ${at + 1}`]),
    ...(Failover?.Unreachable ?? []).map((id) => [id, "Unreachable"]),
  ];
}

/**
 * Returns "GET /admin*, by header x-debug", or "" if all requests match.
 * @param {ServiceRouteHTTPMatch} match
 */
function conditionText({ Methods, PathExact, PathPrefix = "/", PathRegex, Header, QueryParam }) {
  const paths = PathExact || (PathRegex && `~ ${PathRegex}`) || (PathPrefix !== "/" && `${PathPrefix}*`);
  return [
    [Methods?.join(" or "), paths].filter(Boolean).join(" "),
    ...(Header ?? []).map(({ Name }) => `by header ${Name}`),
    ...(QueryParam ?? []).map(({ Name }) => `by parameter ${Name}`),
  ]
    .filter(Boolean)
    .join(", ");
}
