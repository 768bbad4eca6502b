"""Reduces the lists of gateways that come from a branch, or go to one, to what routing needs.

A federation state lists one datacenter's mesh gateways, with the metadata of nodes, the configuration of
proxies, and the output of checks. A branch is not trusted. It must not learn the private addresses of other
sites, and must not be able to send a list that breaks or overloads their gateways.

    the state is of     its reader is       gateways          LAN address       WAN address
    a branch            a full member       at most 4 valid   kept              kept
    a branch            that branch         at most 4 valid   kept              kept
    a branch            another branch      at most 4 valid   192.0.2.1:8443    192.0.2.1:8443
    a full member       a branch            all               the WAN address   kept

In each case, a gateway keeps only its names, its addresses, and whether it carries the traffic of servers.
Checks that are not critical are dropped. A critical check loses its output, and is renamed to "gateway"
unless it is that of gossip, of maintenance or of a stopping instance.

The functions are idempotent, so all copies of a state compare equal, however often they were reduced.

See docs/design/branches.md.
"""

from collections.abc import Iterator
from copy import replace
from functools import lru_cache
from ipaddress import ip_address

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.enrolment.syntax import is_address
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.states import FederationState, exposed
from proconsul.util.address import Address, is_ip
from proconsul.util.printable import plain_name

BRANCH_GATEWAYS_MAX = 4
"""Each one costs the gateways of every relay two health checks."""
CONCEALED_ADDRESS = ("192.0.2.1", 8443)
"""It is from TEST-NET-1 (RFC 5737). Branches reach each other only through relays."""
_KEPT_CHECKS = c.SERF_CHECK_ID, c.NODE_MAINTENANCE, c.SERVICE_MAINTENANCE_PREFIX, c.STOPPING_PREFIX
"""Drains and diagnoses recognise these by the beginning of their IDs."""


def state_of_branch(state: FederationState) -> FederationState:
    """Returns the part of a branch's own state that everybody uses.

    Gateways without a valid WAN address are dropped. The first four of the others stay, and those without a
    critical check come first. The WAN address gets its canonical spelling, and replaces an invalid LAN
    address.
    """
    valid = (row for row in state.mesh_gateways or () if is_address(row.best_address(wan=True)))
    gateways = []
    for row in sorted(valid, key=lambda row: row.is_critical)[:BRANCH_GATEWAYS_MAX]:
        wan = _canonical(row.best_address(wan=True))
        lan = row.best_address(wan=False)
        gateways.append(_reduced(row, state.datacenter, lan if is_address(lan) else wan, wan))
    return _with_gateways(state, gateways)


def state_for_branch(state: FederationState, branch: str, roles: Roles) -> FederationState:
    """Returns any datacenter's state as the branch `branch` may see it."""
    if state.datacenter == branch:
        return state_of_branch(state)
    return _shown(state, roles.is_branch(state.datacenter))


def row_for_branch(row: Datacenter, branch: str, roles: Roles) -> Datacenter:
    """Returns a datacenter's row of the membership record with its gateways as `branch` may see them.

    The branch's own row stays as it is.
    """
    if row.name == branch or not row.gateways:
        return row
    return replace(row, gateways=_shown_encoded(row.gateways, roles.is_branch(row.name)))


@lru_cache(maxsize=512)  # Each exchange with each branch needs all rows.
def _shown_encoded(gateways: bytes, is_of_branch: bool) -> bytes:
    return encode(_shown(decode(gateways, FederationState), is_of_branch))


def _shown(state: FederationState, is_of_branch: bool) -> FederationState:
    if is_of_branch:
        state = state_of_branch(state)
    gateways = []
    for row in state.mesh_gateways or ():
        address = CONCEALED_ADDRESS if is_of_branch else row.best_address(wan=True)
        gateways.append(_reduced(row, state.datacenter, address, address))
    return _with_gateways(state, gateways)


def _with_gateways(state: FederationState, gateways: list[c.CheckServiceNode]) -> FederationState:
    gateways.sort(key=lambda row: (row.node.node, row.service.id, row.is_critical))
    return replace(state, mesh_gateways=gateways)


def _canonical(address: Address) -> Address:
    """Returns the usual spelling of an address. Envoy rejects a cluster that has two spellings of one."""
    host, port = address
    if not is_ip(host):
        return host.lower(), port
    ip = ip_address(host)
    return str(getattr(ip, "ipv4_mapped", None) or ip), port


def _reduced(
    row: c.CheckServiceNode, datacenter: str, lan: Address, wan: Address
) -> c.CheckServiceNode:
    node = c.Node(node=plain_name(row.node.node), address=lan[0], datacenter=datacenter)
    service = c.NodeService(
        kind=c.MESH_GATEWAY,
        id=plain_name(row.service.id),
        service=plain_name(row.service.service),
        address=lan[0],
        port=lan[1],
        tagged_addresses={"wan": c.ServiceAddress(*wan)},
        meta={c.META_WAN_FEDERATION: "1"} if exposed([row]) else None,
    )
    checks = [
        c.HealthCheck(node=node.node, check_id=check_id, name=check_id, status=c.CRITICAL)
        for check_id in sorted(set(_failing_checks(row)))
    ]
    return c.CheckServiceNode(node, service, checks)


def _failing_checks(row: c.CheckServiceNode) -> Iterator[str]:
    for check in row.checks or ():
        if check.status == c.CRITICAL:
            yield next(filter(check.check_id.startswith, _KEPT_CHECKS), "gateway")
