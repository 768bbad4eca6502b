"""Attributes each failure of a status report to a fault, such as `gateway/dc2`. There is no I/O here.

One fault makes many probes fail, with different messages on different servers. Its name is the same for all
of them, so that reports can show it once. The name consists of the kind of component and its datacenter.
"""

from __future__ import annotations

from collections.abc import Mapping

from proconsul.federation.status.failures import Cause, Failure

GATEWAY = "gateway"
SERVERS = "servers"
CERTIFICATE = "certificate"
REPLICATION = "replication"
GOSSIP_KEY = "gossip-key"
CLOCK = "clock"
"""These two have no datacenter, because a difference does not show which side is wrong."""
HEALTH = "health"
"""A finding that is not about a route. Its cause takes the place of the datacenter."""
LINK = "link"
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
    Cause.UNLISTED: SERVERS,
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


def link(*ends: str) -> str:
    """Returns the fault of the network between two datacenters, which is the same in both directions."""
    return f"{LINK}/{' and '.join(sorted(ends))}"


def cuts_calls(fault: str) -> bool:
    """Returns False for a fault that stops only replication."""
    return not fault.startswith(REPLICATION)


def attribute_fault(
    failure: Failure, address: str, here: str, there: str, own_gateways: Mapping[str, bool]
) -> str:
    """Returns the fault behind a failed probe from `here` to `there`.

    `address` is that of the probed server or gateway, if any. `own_gateways` says which of ours work locally.
    """
    if failure.fault:
        return failure.fault
    cause = failure.cause
    if cause in _BETWEEN:
        return f"{_BETWEEN[cause]}/"
    if cause in _HERE:
        return f"{_HERE[cause]}/{here}"
    place = failure.gateway_of or there
    if cause in _FIRST_GATEWAY:
        # A server dials the primary's gateways when its own fail, and a firewall may forbid that.
        are_down = own_gateways and not any(own_gateways.values())
        is_ours = (failure.gateway or address) in own_gateways
        return f"{GATEWAY}/{here if are_down or is_ours else place}"
    return f"{_THERE.get(cause, DATACENTER)}/{place}"
