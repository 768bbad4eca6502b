"""Names a cause in the few plain words that a phone shows of an alert. There is no I/O here."""

from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import alerts, health, routes, snapshots, storage, units
from proconsul.domain.diagnosis.findings import Finding

_HEADLINES = {
    alerts.RECEIVER_FAILS: "alerts do not reach a receiver",
    health.AUTHORITY_INVALID: "a certificate authority is not valid",
    health.BRANCH_OBSTACLE: "an agent or a setting does not confine the branches",
    health.BRANCH_REPORTS: "the branch reports a fault{on}",
    health.CONFIGURATION_NOT_IN_FORCE: "the agent{on} cannot start with its configuration",
    health.MACHINE_GATEWAY: "the gateway{on} is down",
    health.MACHINE_LOCKED_OUT: "{machine} cannot call its servers",
    health.MACHINE_SILENT: "{machine} does not respond",
    health.MACHINE_TOKEN: "a token of {machine} is not valid",
    health.PROXY_TOKEN: "the token of a proxy{on} is not valid",
    health.REPORT_CUT: "there are more faults or calls than a report can list",
    routes.CLOCK_SKEW: "the clock{on} is wrong",
    routes.GATEWAY_AGENT_DOWN: "the agent of the gateway{on} is down",
    routes.GATEWAY_REFUSED: "the gateway{on} refuses connections",
    routes.GATEWAY_SILENT: "the gateway{on} does not respond",
    routes.NO_GATEWAY: "no gateway works",
    routes.NO_LEADER: "the servers have no leader, so writes fail",
    routes.NO_TUNNEL: "no tunnel to a relay works",
    routes.REMOTE_GATEWAY_UNREACHABLE: "the gateway{on} cannot be reached",
    routes.SERVER_DOWN: "the server{on} does not respond",
    routes.SERVER_UNREACHABLE: "the server{on} does not respond",
    snapshots.FAIL: "snapshots fail",
    snapshots.OVERDUE: "snapshots are overdue",
    storage.DISK_LOW: "the disk{on} is full",
    storage.STALLED: "the server{on} is stalled",
    units.FIREWALL_MISSING: "the firewall's rules{on} are missing",
    units.PROXY_STOPPED: "a proxy{on} is stopped",
    units.STOPPED: "a systemd unit{on} is stopped",
}
"""The descriptions of these frequent causes are long, or have several possibilities."""


def headline_of(finding: Finding) -> str:
    """Returns a clause, such as `the gateway on hub refuses connections`."""
    node = finding.node
    if (template := _HEADLINES.get(finding.cause)) and not finding.peer:
        machine = f"the machine {node}" if node else "a machine"
        return template.format(on=node and f" on {node}", machine=machine)
    # Only its reason says anything about a cause of a later release.
    text = finding.cause.description if finding.cause in CAUSES else finding.reason
    clause = text.partition(". ")[0].removesuffix(".").replace("`", "")
    if not clause[1:2].isupper():  # It is no abbreviation.
        clause = clause[:1].lower() + clause[1:]
    place = f"with the peer {finding.peer}: " if finding.peer else node and f"on {node}: "
    return place + clause
