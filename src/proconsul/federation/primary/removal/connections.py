"""Tells the operator which open connections of the mesh a removal or a revocation closes.

See docs/design/envoy.md.
"""

from proconsul.domain.federation.exclusions import cut_machines, may_have_tunnel, revoked_services
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES, GATEWAY_NAME, GATEWAY_NAMES
from proconsul.server.context import ServerContext

_REFUSED = "Our proxies then refuse its mesh certificates."
_AVOIDANCE = "If it is not stolen, -keep-connections avoids that."
_REDIAL = "are closed with the calls in them, and gateways dial again within 3 s."
_KEPT = (
    f"{_REFUSED} OPEN CONNECTIONS STAY, unless you run `proconsul intention disconnect '*' '*'`."
)


def removal_effect(context: ServerContext, datacenter: str, *, cuts: bool) -> str:
    """Returns the text for a datacenter, or "" without a mesh."""
    if not context.config.connect.enabled:
        return ""
    if context.membership.roles.is_branch(datacenter):
        return f"{_REFUSED} Its open connections are closed, and no others."
    if not cuts:
        return _KEPT
    place = "THROUGH MESH GATEWAYS" if context.config.federates_through_gateways else "OF THE MESH"
    return (
        f"{_REFUSED} Envoy cannot tell its open connections from others, so ALL CONNECTIONS {place}"
        f" are closed, and their callers have to connect again. {_AVOIDANCE}"
    )


def revocation_effect(context: ServerContext, machine: ListedMachine, *, cuts: bool) -> str:
    """Returns the text for a machine, or "" if it is known to have had no leaf of a service."""
    record = context.membership.current
    if not context.config.connect.enabled:
        return ""
    if not (cuts and cut_machines(record, [machine])):
        return _KEPT
    callers = "the services that it has run"
    outbound_only = record.roles.outbound_only
    called = f"these services in {machine.datacenter}"
    tunnels = ""
    if record.roles.is_branch(machine.datacenter):
        callers += f", or from {machine.datacenter} to other datacenters,"
        called += ", and those from other datacenters to any service there"
        if machine.datacenter in outbound_only and may_have_tunnel(record, machine):
            tunnels = f" THE TUNNELS of {machine.datacenter} {_REDIAL}"
    elif machine.datacenter == context.datacenter:
        names = {
            *(context.store.metadata.get(CERTIFIED_NAMES, machine.enrolment_id).value or ()),
            *record.granted().get(machine.enrolment_id, ()),
            *revoked_services(record, [machine]),
        }
        if not names:
            return ""
        callers = ", ".join(sorted(names)).replace(GATEWAY_NAME, "mesh gateways")
        if outbound_only and names & GATEWAY_NAMES:
            tunnels = f" ALL TUNNELS {_REDIAL}"
    elif outbound_only:
        tunnels = f" If it has had a mesh gateway's certificate, ALL TUNNELS {_REDIAL}"
    return (
        f"{_REFUSED} OPEN CONNECTIONS from {callers} are closed, also those of other machines and"
        f" those that a wildcard allows. So are the connections to {called}. Their callers have to"
        f" connect again.{tunnels} {_AVOIDANCE}"
    )
