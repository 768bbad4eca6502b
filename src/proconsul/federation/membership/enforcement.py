"""Keeps revoked machines and removed datacenters out of one server's connections and gossip pools.

The leader removes an excluded member from Raft and from the catalog, like any that gossip has reaped.
Branches are excluded from the WAN pool, and their own one has only their servers.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles

if TYPE_CHECKING:
    from proconsul.federation.transport.gateway_federation import Federation
    from proconsul.net.tls_config import TlsContexts
    from proconsul.server.context import ServerContext
    from proconsul.server.network import ServerNetwork
    from proconsul.server.port import ServerPort

log = logging.getLogger("proconsul.federation")

_Names = set[tuple[str, str]]


def admit_by(
    context: ServerContext, port: ServerPort, tls: TlsContexts | None, record: Membership
) -> None:
    """Puts a copy of the record into force for new and open connections, in both directions."""
    admission = PeerAdmission(record, context.config.identity)
    port.refuse(admission.refusal, admission.branch_of)
    if tls is not None and context.config.agent_ca.enabled:
        tls.servers.refusal = admission.refusal
        tls.trust_also(_roots_for_skipped(record))


def _roots_for_skipped(record: Membership) -> tuple[str, ...]:
    """Returns all roots, including retired ones, if the last rotation has left a datacenter behind.

    It can then return by its listed keys. A retired root admits no other key.
    """
    skipped = {name for name in record.trust.skipped if "/" not in name} - record.roles.removed
    if not (skipped and record.is_strict):
        return ()
    states = record.trust, *(row.trust for row in record.endorsements.values())
    return tuple(sorted({root.certificate for trust in states for root in trust.roots}))


async def keep_out(
    context: ServerContext, network: ServerNetwork, federation: Federation | None
) -> None:
    """Excludes members from gossip, and closes idle connections to them. Runs on every server."""
    applied = frozenset[str](), _Names(), _Names(), frozenset[str](), 0
    while True:
        record = context.membership.current
        admission = PeerAdmission(record, context.config.identity)
        removed = record.roles.removed - {context.datacenter}
        revoked = admission.revoked_nodes()
        no_servers = admission.revoked_nodes(as_servers=True)
        if removed != applied[0]:
            log.info("datacenters that are removed from the federation: %s", sorted(removed))
        for name in record.roles.branches - applied[3] - {context.datacenter}:
            network.connections.disconnect(name)  # The responses in flight would not be checked.
        wanted = removed, revoked, no_servers, record.roles.branches, len(record.tombstones)
        if wanted != applied:
            await _exclude(
                network=network,
                context=context,
                roles=record.roles,
                revoked=revoked,
                no_servers=no_servers,
            )
        network.connections.refuse(admission.refusal)
        for name in removed - applied[0]:
            network.connections.disconnect(name)
            if federation is not None and federation.transport is not None:
                federation.transport.retire(name)
        applied = wanted
        await context.membership.next_change(record)


async def _exclude(
    network: ServerNetwork,
    context: ServerContext,
    roles: Roles,
    revoked: _Names,
    no_servers: _Names,
) -> None:
    own = context.datacenter
    removed = roles.removed - {own}

    def is_excluded(datacenter: str, node: str, listed: _Names) -> bool:
        record = context.membership.current
        return (datacenter, node) in listed or record.is_pruned_name(datacenter, node)

    def is_out_of_wan(name: str) -> bool:
        node, _, datacenter = name.rpartition(".")
        is_out = datacenter in removed or roles.separates(own, datacenter)
        return is_out or is_excluded(datacenter, node.lower(), no_servers)

    await network.gossip.lan.exclude(lambda name: is_excluded(own, name.lower(), revoked))
    if network.gossip.wan is not None:
        await network.gossip.wan.exclude(is_out_of_wan)
