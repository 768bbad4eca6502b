"""The leader routine that keeps the mesh's roots in the membership record (docs/design/certificates.md)."""

import asyncio
from copy import replace

from proconsul.domain.federation.membership import MESH_TRUST
from proconsul.domain.federation.mesh_trust import MeshRoot, MeshTrust
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.log.messages import MessageType
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.primary import ensure_root
from proconsul.mesh.ca.restore import catch_up_requests
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext

ADOPTION_S = 600.0
"""How long the first leader after a recovery accepts the roots in other copies of the record."""


async def record_roots_forever(authority: CertificateAuthority) -> None:
    """Publishes a primary's roots. After a recovery, it first adopts those that its state lacks.

    At any other time the primary overwrites a row that differs, so a forged one has no effect.
    """
    context = authority.context
    store = authority.context.store
    clock = asyncio.get_running_loop().time
    adopt_until = clock() + ADOPTION_S
    while True:
        async with authority.changing:
            recovery = store.metadata.get(RECOVERY).value
            is_waiting = bool(recovery and recovery.awaited)
            is_unconfirmed = bool(recovery and not recovery.is_confirmed)
            # `peers.json` may have continued a log that lacks the last rotation.
            is_earlier = context.membership.refresh().mesh.version * 1000 < context.recovered_ms
            may_adopt = is_unconfirmed or (is_earlier and clock() < adopt_until)
            if is_waiting or (may_adopt and authority.is_primary):
                await _catch_up(authority, is_waiting=is_waiting)
            is_due = is_earlier and not may_adopt
            if authority.is_primary and not is_waiting and await _publish(context, is_due=is_due):
                continue
        if recovery == store.metadata.get(RECOVERY).value:
            rows = store.metadata.get(RECOVERY), store.metadata.get(MESH_TRUST)
            await next_change(
                [store.connect.roots().watch, *(row.watch for row in rows)], ADOPTION_S
            )


async def _catch_up(authority: CertificateAuthority, *, is_waiting: bool) -> None:
    """Once the datacenter has served others, its own roots may be in use, and have to stay."""
    context = authority.context
    recorded = authority.context.membership.refresh().mesh
    if any(root.id == recorded.active_id for root in context.store.connect.roots().value):
        return
    requests = list(catch_up_requests(recorded, context.store, replacing=is_waiting))
    for request in requests:
        await context.apply(MessageType.CONNECT_CA, request)
    if requests and authority.is_primary:
        await ensure_root(authority)


async def _publish(context: ServerContext, *, is_due: bool) -> bool:
    """Returns False if the record has our roots already, and no new version `is_due`."""
    connect = context.store.connect
    recorded = context.membership.refresh().mesh
    roots, config = connect.roots_and_config().value
    active = connect.active_root().value
    if config is None or active is None:
        return False
    rows = tuple(
        MeshRoot(root.id, root.root_cert, root.external_trust_domain, max(0, root.rotated_out_ns))
        for root in roots
    )
    own = MeshTrust(recorded.version, config.cluster_id, active.id, rows)
    if own == recorded and not is_due:
        return False
    version = max(
        recorded.version + 1, context.unix_ns() // 10**9, context.recovered_ms // 1000 + 1
    )
    await context.membership.commit(replace(own, version=version))
    return True
