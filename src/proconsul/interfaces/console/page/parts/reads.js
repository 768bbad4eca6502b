/** The reads that several screens share, and the rules that they need. */

import { poll, watch } from "../lib/live.js";

/** @import {Intention, Token} from "../../types/consul.js" */
/** @import {ServiceList} from "../../types/inventory.js" */
/** @import {Matrix, PeeringReport} from "../../types/federation.js" */
/** @import {SiteFindings} from "../../types/finding.js" */
/** @import {Feed} from "../lib/live.js" */

export const OPERATOR_READ = '`operator = "read"`';
export const CATALOG_READ = "`service:read` and `node:read`";
export const ACL_READ = '`acl = "read"`';
export const ACL_WRITE = '`acl = "write"`';

/**
 * The agent answers this without its servers, so it also shows whether the agent is there.
 * @returns {Feed<{Datacenter: string, PrimaryDatacenter: string, HasPrometheus: boolean}>}
 */
export function agentFeed() {
  return poll("internal/console", {}, { everyMs: 4000 });
}

/** @returns {Feed<Token>} */
export function ownTokenFeed() {
  return poll("acl/token/self", { stale: 1 }, { everyMs: 30_000 });
}

/**
 * The first index avoids waiting for silent datacenters, and the short wait keeps round-trip times fresh.
 * @returns {Feed<Matrix>}
 */
export function matrixFeed() {
  return poll("internal/federation/matrix", { index: 1 }, { wait: "5s" });
}

/**
 * While this is polled, the server follows the sites, and answers from memory.
 * @returns {Feed<SiteFindings>}
 */
export function findingsFeed() {
  return poll("internal/federation/findings", { follow: 1 }, { everyMs: 3000 });
}

/** @param {string} dc @returns {Feed<PeeringReport>} */
export function peeringFeed(dc) {
  return poll("internal/peering-status", { dc }, { everyMs: 4000, retryMs: 10_000 });
}

/** @returns {Feed<ServiceList>} */
export function servicesFeed() {
  return poll("internal/federation/services", {}, { wait: "25s" });
}

/** @returns {Feed<Intention[]>} */
export function intentionsFeed() {
  return watch("connect/intentions");
}
