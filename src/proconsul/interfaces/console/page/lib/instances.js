/** Sums up the instances of a service, for the list of services and for the graph. */

/** @import {ServiceRow} from "../../types/api.js" */
/** @import {InstanceSummary} from "../../types/page.js" */

/**
 * Returns the state of the worst instance and a text, or nothing without instances. A drained one is no fault.
 * @param {ServiceRow} row
 * @param {string} place A datacenter, or "" for all.
 * @returns {InstanceSummary | undefined}
 */
export function instanceSummary({ Instances, Drained }, place) {
  let passing = 0;
  let warning = 0;
  let critical = 0;
  let drained = 0;
  for (const [name, counts] of Object.entries(Instances)) {
    if (place && name !== place) continue;
    const planned = Object.hasOwn(Drained, name) ? Drained[name] : 0;
    passing += counts[0];
    warning += counts[1];
    critical += counts[2] - planned;
    drained += planned;
  }
  if (critical || warning) {
    const health = critical ? "critical" : "warning";
    return { health, summary: `${critical || warning} of ${passing + warning + critical + drained} ${health}` };
  }
  if (drained)
    return { health: passing ? "passing" : "drained", summary: `${drained} of ${passing + drained} drained` };
  return passing ? { health: "passing", summary: `${passing} passing` } : undefined;
}
