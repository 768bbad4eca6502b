"""Attributes each failure of a status report to a fault, such as `gateway/dc2`. There is no I/O here.

One fault makes many probes fail, with different texts on different servers. Its name is the same for all of
them, so that reports can show it once. It consists of the kind of part and of the datacenter that has it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from proconsul.federation.status.causes import Cause

GATEWAY, SERVERS, CERTIFICATE, REPLICATION = "gateway", "servers", "certificate", "replication"
GOSSIP_KEY, CLOCK = "gossip-key", "clock"
"""These two have no datacenter, because a difference does not show which side is wrong."""
DATACENTER = "datacenter"
"""The part is not known."""

_HERE = {
    Cause.NO_GATEWAY: GATEWAY,
    Cause.GATEWAY_ROUTES_NOTHING: GATEWAY,
    Cause.UNREACHABLE_FROM_OUTSIDE: GATEWAY,
    Cause.OUR_AUTHORITY_UNKNOWN: CERTIFICATE,
    Cause.OUR_CERTIFICATE_EXPIRED: CERTIFICATE,
    Cause.OUR_CERTIFICATE_REFUSED: CERTIFICATE,
    Cause.ACL: REPLICATION,
}
_THERE = {
    Cause.GATEWAY_LACKS_ROUTE: GATEWAY,
    Cause.REMOTE_GATEWAY_UNREACHABLE: GATEWAY,
    Cause.GATEWAY_AGENT_DOWN: GATEWAY,
    Cause.GATEWAY_TOKEN: GATEWAY,
    Cause.SERVERS_NOT_EXPOSED: GATEWAY,
    Cause.REMOTE_SERVERS_UNREACHABLE: SERVERS,
    Cause.SERVER_DOWN: SERVERS,
    Cause.SERVER_UNREACHABLE: SERVERS,
    Cause.NO_COMMON_PROTOCOL: SERVERS,
    Cause.NO_LEADER: SERVERS,
    Cause.MISSING_NAME: CERTIFICATE,
    Cause.UNKNOWN_AUTHORITY: CERTIFICATE,
    Cause.EXPIRED: CERTIFICATE,
}
_BETWEEN = {Cause.GOSSIP_KEY: GOSSIP_KEY, Cause.CLOCK_SKEW: CLOCK, Cause.NOT_YET_VALID: CLOCK}
_FIRST_GATEWAY = {
    Cause.UNRESOLVED,
    Cause.GATEWAY_REFUSED,
    Cause.GATEWAY_SILENT,
    Cause.NOT_TLS,
    Cause.BEYOND_GATEWAY,
}


def add_faults(here: str, rows: Sequence[dict[str, Any]]) -> None:
    """Adds `Fault` to each failure, and `CutBy` to each row, in a report from the datacenter `here`."""
    own = next(row for row in rows if row["Local"])
    own_gateways = {gateway["Address"]: gateway["Reachable"] for gateway in own["Gateways"]}
    for row in rows:
        for failure in (row, *row["Problems"], *row["Warnings"], *row["Servers"], *row["Gateways"]):
            if "Cause" in failure:
                failure["Fault"] = _fault(failure, here, row["Datacenter"], own_gateways)
        faults = {failure["Fault"] for failure in (row, *row["Problems"]) if "Fault" in failure}
        row["CutBy"] = [] if row is own and row["Reachable"] else sorted(filter(cuts_calls, faults))


def cuts_calls(fault: str) -> bool:
    """Returns False for a fault that stops only replication."""
    return not fault.startswith(REPLICATION)


def _fault(failure: dict[str, Any], here: str, there: str, own_gateways: dict[str, bool]) -> str:
    cause = Cause(failure["Cause"])
    if cause in _BETWEEN:
        return f"{_BETWEEN[cause]}/"
    if cause in _HERE:
        return f"{_HERE[cause]}/{here}"
    place = failure.get("GatewayOf", there)
    if cause in _FIRST_GATEWAY:
        # A server dials the primary's gateways when its own fail, and a firewall may forbid that.
        are_down = own_gateways and not any(own_gateways.values())
        is_ours = failure.get("Gateway", failure.get("Address")) in own_gateways
        return f"{GATEWAY}/{here if are_down or is_ours else place}"
    return f"{_THERE.get(cause, DATACENTER)}/{place}"
