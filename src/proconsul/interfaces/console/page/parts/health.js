/** Shows the checks of nodes and instances. The catalog keeps the last results of an agent that is unreachable. */

import { status, toneOf } from "./icons.js";

/** @import {HealthCheck} from "../../types/api.js" */

/** The leader maintains this check from gossip. */
const AGENT_CHECK = "serfHealth";
export const WORST_FIRST = ["critical", "warning", "unknown", "drained", "passing"];

/** @param {HealthCheck} check */
function reportsLostAgent({ CheckID, Status }) {
  return CheckID === AGENT_CHECK && Status !== "passing";
}

/**
 * Returns the checks of one node or instance, the worst first. Without an agent, a passing one becomes unknown.
 * @param {HealthCheck[]} checks
 */
export function currentChecks(checks) {
  const isLost = checks.some(reportsLostAgent);
  const rank = (/** @type {HealthCheck} */ check) => (reportsLostAgent(check) ? -1 : WORST_FIRST.indexOf(check.Status));
  return checks
    .map((check) => (isLost && check.Status === "passing" ? { ...check, Status: "unknown" } : check))
    .sort((a, b) => rank(a) - rank(b));
}

/**
 * Returns the state of the worst checks, and their number. An alias check only repeats another one.
 * @param {HealthCheck[]} checks
 */
export function checkSummary(checks) {
  if (checks.some(reportsLostAgent)) return status("bad", "Unreachable");
  const critical = checks.filter(({ Status, Type }) => Status === "critical" && Type !== "alias");
  if (critical.length && critical.every(({ Type }) => Type === "maintenance")) return status("unknown", "Maintenance");
  const state = WORST_FIRST.find((worst) => checks.some(({ Status }) => Status === worst));
  if (!state) return status("unknown", "No checks");
  const amount = checks.filter(({ Status }) => Status === state).length;
  return status(toneOf(state), state === "passing" ? `${amount} passing` : `${amount} of ${checks.length} ${state}`);
}
