"""The leader routine that keeps the mesh's roots in the membership record (ADR 23)."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain.federation.membership import MESH_TRUST
from proconsul.domain.federation.mesh_trust import MeshRoot, MeshTrust
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.log.messages import MessageType
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.primary import ensure_root
from proconsul.mesh.ca.restore import catch_up_requests
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext


async def record_roots_forever(authority: CertificateAuthority) -> None:
    """Publishes a primary's roots. After a recovery, it first adopts those that its state lacks.

    At any other time the primary overwrites a row that differs, so a forged one has no effect.
    """
    context, store = authority.context, authority.context.store
    while True:
        async with authority.changing:
            recovery = store.metadata.get(RECOVERY).value
            is_waiting = bool(recovery and recovery.awaited)
            # `peers.json` may have continued a log that lacks the last rotation.
            is_earlier = context.membership.refresh().mesh.version * 1000 < context.recovered_ms
            if is_waiting or ((recovery or is_earlier) and authority.is_primary):
                await _catch_up(authority, is_waiting=is_waiting)
            if authority.is_primary and not is_waiting and await _publish(context):
                continue
        if recovery == store.metadata.get(RECOVERY).value:
            rows = store.metadata.get(RECOVERY), store.metadata.get(MESH_TRUST)
            await next_change([store.connect.roots().watch, *(row.watch for row in rows)])


async def _catch_up(authority: CertificateAuthority, *, is_waiting: bool) -> None:
    """Once the datacenter has served others, its own roots may be in use, and have to stay."""
    context, recorded = authority.context, authority.context.membership.refresh().mesh
    if any(root.id == recorded.active_id for root in context.store.connect.roots().value):
        return
    requests = list(catch_up_requests(recorded, context.store, replacing=is_waiting))
    for request in requests:
        await context.apply(MessageType.CONNECT_CA, request)
    if requests and authority.is_primary:
        await ensure_root(authority)


async def _publish(context: ServerContext) -> bool:
    """Returns False if the record has our roots already."""
    connect, recorded = context.store.connect, context.membership.refresh().mesh
    (roots, config), active = connect.roots_and_config().value, connect.active_root().value
    if config is None or active is None:
        return False
    rows = tuple(
        MeshRoot(root.id, root.root_cert, root.external_trust_domain, max(0, root.rotated_out_ns))
        for root in roots
    )
    own = MeshTrust(recorded.version, config.cluster_id, active.id, rows)
    if own == recorded:
        return False
    version = max(recorded.version + 1, context.unix_ns() // 10**9)
    await context.membership.commit(replace(own, version=version))
    return True
