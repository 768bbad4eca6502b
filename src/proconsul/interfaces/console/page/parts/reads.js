/** The reads that several screens share, and the rules that they need. */

import { poll, watch } from "../lib/live.js";

/** @import {ACLToken, ConsoleInfo, FederatedServices, FindingsReport, Intention, MatrixReport, PeeringReport} from "../../types/api.js" */
/** @import {Feed} from "../lib/live.js" */

export const OPERATOR_READ = '`operator = "read"`';
export const CATALOG_READ = "`service:read` and `node:read`";
export const ACL_READ = '`acl = "read"`';
export const ACL_WRITE = '`acl = "write"`';

/**
 * The agent answers this without its servers, so it also shows whether the agent is there.
 * @returns {Feed<ConsoleInfo>}
 */
export function agentFeed() {
  return poll("internal/console", {}, { everyMs: 4000 });
}

/** @returns {Feed<ACLToken>} */
export function ownTokenFeed() {
  return poll("acl/token/self", { stale: 1 }, { everyMs: 30_000 });
}

/**
 * The first index avoids waiting for silent datacenters, and the short wait keeps round-trip times fresh.
 * @returns {Feed<MatrixReport>}
 */
export function matrixFeed() {
  return poll("internal/federation/matrix", { index: 1 }, { wait: "5s" });
}

/**
 * While this is polled, the server follows the sites, and answers from memory.
 * @returns {Feed<FindingsReport>}
 */
export function findingsFeed() {
  return poll("internal/federation/findings", { follow: 1 }, { everyMs: 3000 });
}

/** @param {string} dc @returns {Feed<PeeringReport>} */
export function peeringFeed(dc) {
  return poll("internal/peering-status", { dc }, { everyMs: 4000, retryMs: 10_000 });
}

/** @returns {Feed<FederatedServices>} */
export function servicesFeed() {
  return poll("internal/federation/services", {}, { wait: "25s" });
}

/** @returns {Feed<Intention[]>} */
export function intentionsFeed() {
  return watch("connect/intentions");
}
