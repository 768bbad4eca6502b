"""What a machine's own datacenter does for its revocation: it frees the vote, and clears the catalog."""

import asyncio
import logging
from collections.abc import Iterator

from proconsul.domain.catalog.types import (
    CONSUL_SERVICE,
    SERF_CHECK_ID,
    SIDECAR_SUFFIX,
    DeregisterRequest,
)
from proconsul.domain.enrolment.devices import DECLARED_META
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.served_devices import serving_problem
from proconsul.domain.log.messages import MessageType
from proconsul.raft.node import RaftNode
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.lifecycle.departure import hand_over
from proconsul.server.network import ServerNetwork
from proconsul.util.refusal import Refusal
from proconsul.wire.raft import Suffrage

log = logging.getLogger("proconsul.federation")

PING_S = 2.0
CHANGE_S = 5.0


async def withdraw(
    context: ServerContext, raft: RaftNode, network: ServerNetwork, request: RevokeRequest
) -> Refusal | None:
    """Takes a server out of Raft while it can still vote for that. Returns the reason if it is needed.

    If the revocation does not follow, the leader adds the server again. If this server is the one, it hands
    its leadership over and raises `NoLeaderError`, so that the request is repeated at its successor.
    """
    voters = {
        peer.id for peer in raft.configuration()[0].servers if peer.suffrage is Suffrage.VOTER
    }
    servers = [row for row in network.router.servers(context.datacenter) if row.id in voters]
    if not (leaving := {row.id for row in servers if row.node.lower() == request.node}):
        return None
    # Gossip would report a failure too late.
    deadline = asyncio.get_running_loop().time() + PING_S
    ping = network.connections.ping
    pings = (ping(row.destination, deadline) for row in servers if row.id not in leaving)
    responding = sum(await run_concurrently("ping", pings))
    remaining = len(voters - leaving)
    if 2 * responding <= remaining:
        return Refusal(
            f"{context.datacenter} would lose its quorum, because {responding} of its {remaining}"
            " other voters respond: first start or add a server"
        )
    if request.dry_run:
        return None
    if context.config.identity.node_id in leaving:
        await hand_over(raft)
        if raft.is_leader:
            return Refusal(
                f"no other server took the leadership from {request.node}: see their logs"
            )
        raise NoLeaderError
    for server_id in leaving:
        await raft.remove_server(server_id, asyncio.get_running_loop().time() + CHANGE_S)
    return None


async def deregister_revoked(context: ServerContext) -> None:
    """Removes revoked machines, and services that machines have lost, from the catalog."""
    record = context.membership.refresh()
    datacenter = context.datacenter
    catalog = context.store.catalog
    if datacenter in record.roles.removed:
        return  # it may go on by itself
    names = {
        machine.node for machine in record.machines.values() if machine.datacenter == datacenter
    }
    for name in sorted(names - {machine.node for machine in record.members(datacenter)}):
        node = catalog.node_row(name)
        # An external node may use the name again.
        if node is not None and (node.id or catalog.check(name, SERF_CHECK_ID)):
            log.info("deregistering member: member=%s reason=revoked", name)
            await context.apply(
                MessageType.DEREGISTER, DeregisterRequest(datacenter=datacenter, node=name)
            )
    for name, service_id in [*_revoked_instances(context), *_withdrawn_devices(context)]:
        request = DeregisterRequest(datacenter=datacenter, node=name, service_id=service_id)
        await context.apply(MessageType.DEREGISTER, request)


def _revoked_instances(context: ServerContext) -> Iterator[tuple[str, str]]:
    """Yields (node, service ID) for former servers, and for the services of withdrawn names."""
    record = context.membership.current
    instance = context.store.catalog.instance
    members = record.members(context.datacenter)
    nodes = {machine.enrolment_id: machine.node for machine in members}
    for node in set(nodes.values()) - {machine.node for machine in members if machine.is_server}:
        if instance(node, CONSUL_SERVICE):
            yield node, CONSUL_SERVICE
    for grant in record.grants.values():
        if grant.is_withdrawn and (node := nodes.get(grant.enrolment_id, "")):
            found = context.store.catalog.node_services(node).value
            for row in (found.services or {}).values() if found else ():
                is_added = MANAGED_BY.items() <= (row.meta or {}).items()
                if is_added and row.service.removesuffix(SIDECAR_SUFFIX) == grant.service:
                    yield node, row.id


def _withdrawn_devices(context: ServerContext) -> Iterator[tuple[str, str]]:
    """Yields (node, service ID) for the declared devices that their machine may no longer serve."""
    record = context.membership.current
    entry = context.store.config_entries.devices(context.datacenter)
    for machine in record.members(context.datacenter) if entry.devices else ():
        if f"{machine.datacenter}/{machine.node}" not in record.device_grants:
            continue
        found = context.store.catalog.node_services(machine.node).value
        for row in (found.services or {}).values() if found else ():
            device = entry.device(row.service.removesuffix(SIDECAR_SUFFIX))
            is_declared = DECLARED_META.items() <= (row.meta or {}).items()
            if is_declared and (device is None or serving_problem(record, machine, device)):
                yield machine.node, row.id


async def deregister_pruned_forever(context: ServerContext) -> None:
    """A leader routine. It removes the pruned machines that a snapshot has brought back into the catalog."""
    datacenter = context.datacenter
    membership = context.membership
    while True:
        pruned = membership.refresh().pruned
        for node in sorted(context.store.catalog.nodes_with_check(SERF_CHECK_ID)) if pruned else ():
            if membership.current.is_pruned_name(datacenter, node.lower()):
                request = DeregisterRequest(datacenter=datacenter, node=node)
                await context.apply(MessageType.DEREGISTER, request)
        while len(membership.current.tombstones) == len(pruned):
            await membership.next_change(membership.current)


async def deregister_forever(context: ServerContext) -> None:
    """A leader routine."""
    while True:
        record = context.membership.refresh()
        await deregister_revoked(context)
        await context.membership.next_revocation(record)
