"""Keeps revoked machines and removed datacenters out of one server's connections and gossip pools.

The leader removes an excluded member from Raft and from the catalog, like any that gossip has reaped.
Branches are excluded from the WAN pool, and their own one has only their servers.
"""

import logging
from functools import partial

from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_changes import may_revoke
lazy from proconsul.federation.transport.gateway_federation import Federation
lazy from proconsul.net.tls_config import TlsContexts
lazy from proconsul.server.context import ServerContext
lazy from proconsul.server.network import ServerNetwork
lazy from proconsul.server.port import ServerPort

log = logging.getLogger("proconsul.federation")


def admit_by(
    context: ServerContext,
    port: ServerPort,
    tls: TlsContexts | None,
    before: Membership,
    record: Membership,
) -> None:
    """Puts a copy of the record into force for new and open connections, in both directions."""
    admission = PeerAdmission(record, context.config.identity)
    port.refuse(
        admission.refusal,
        admission.branch_of,
        is_stricter=may_revoke(before, record, context.datacenter),
    )
    if tls is not None and context.config.agent_ca.enabled:
        tls.servers.refusal = admission.refusal
        tls.trust_also(_roots_for_skipped(record))


def _roots_for_skipped(record: Membership) -> tuple[str, ...]:
    """Returns all roots, including retired ones, if the last rotation has left a datacenter behind.

    It can then return by its listed keys. A retired root admits no other key.
    """
    skipped = {name for name in record.trust.skipped if "/" not in name} - record.roles.removed
    return record.known_roots() if skipped and record.machines else ()


async def keep_out(
    context: ServerContext, network: ServerNetwork, federation: Federation | None
) -> None:
    """Excludes members from gossip, and closes idle connections to them. Runs on every server."""
    own = {context.datacenter}
    before = Membership()
    while True:
        record = context.membership.current
        removed = record.roles.removed - own
        if removed != before.roles.removed - own:
            log.info("datacenters that are removed from the federation: %s", sorted(removed))
        for name in record.roles.branches - before.roles.branches - own:
            network.connections.disconnect(name)  # The responses in flight would not be checked.
        # The pools keep these functions, which read the latest record. Each call checks the present members.
        is_stricter = may_revoke(before, record, context.datacenter)
        if is_stricter:
            await network.gossip.lan.exclude(partial(_is_out_of_lan, context))
        if network.gossip.wan is not None and (is_stricter or record.machines != before.machines):
            await network.gossip.wan.exclude(partial(_is_out_of_wan, context))
        network.connections.refuse(PeerAdmission(record, context.config.identity).refusal)
        for name in removed - before.roles.removed:
            network.connections.disconnect(name)
            if federation is not None and federation.transport is not None:
                federation.transport.retire(name)
        before = record
        await context.membership.next_change(record)


def _is_out_of_lan(context: ServerContext, name: str) -> bool:
    admission = PeerAdmission(context.membership.current, context.config.identity)
    return admission.is_excluded(context.datacenter, name.lower())


def _is_out_of_wan(context: ServerContext, name: str) -> bool:
    record = context.membership.current
    node, _, datacenter = name.rpartition(".")
    return (
        (datacenter != context.datacenter and datacenter in record.roles.removed)
        or record.roles.separates(context.datacenter, datacenter)
        or PeerAdmission(record, context.config.identity).is_excluded(
            datacenter, node.lower(), as_server=True
        )
    )
