"""The leader routine that deletes replaced roots early after the revocation of a server.

A server holds a signing key, and can get further ones. No constraint tells them from those of its datacenter,
so only the end of their root makes them invalid.

In the week after such a revocation, leaders delete the old root once all full members sign under the new one.
Agents first get five minutes, plus 0.2 s for each machine, to renew their leaves. Deleting a root closes no
connection.

See docs/design/envoy.md.
"""

import asyncio
import logging
from collections.abc import Iterable

from proconsul.domain.federation.exclusions import REVOKED_SERVER_S
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.domain.mesh.ca.types import CARoot
from proconsul.mesh.ca.anchors import signers_under
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.handover import roots_elsewhere
from proconsul.rpc.blocking import next_change
from proconsul.runtime.backoff import Backoff
from proconsul.server.timers.expiry import ExpiryClock
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

RENEWAL_S = 300.0
RENEWAL_S_PER_MACHINE = 0.2
"""Agents ask for new leaves within 30 s, but the CA signs only 50 per second by default."""
POLL_S_MIN = 1.0
POLL_S_MAX = 30.0


async def prune_early_forever(authority: CertificateAuthority) -> None:
    """Deletes the inactive roots once all leaves are renewed, if a server was revoked recently."""
    context = authority.context
    store = context.store
    backoff = Backoff(POLL_S_MIN, POLL_S_MAX)
    while True:
        _, roots, watch = store.connect.roots()
        now_s = context.unix_ns() // 10**9
        if all(root.active for root in roots):
            backoff.reset()
            await next_change([watch])
        elif not has_revoked_server(context.membership.refresh(), context.datacenter, now_s):
            await next_change([watch, store.metadata.version().watch])
        else:
            try:
                await _prune_if_unused(authority, roots)
            except (ProconsulError, TimeoutError) as error:
                log.warning("failed to delete the roots that a revoked server knows: %s", error)
            await asyncio.sleep(backoff.fail())


def has_revoked_server(record: Membership, datacenter: str, now_s: int) -> bool:
    """Returns True if a server that could sign under this datacenter's roots was revoked recently."""
    revocations = (
        record.revocation(Revoked.KEY, machine.key_id)
        for machine in record.servers()
        if not record.roles.separates(datacenter, machine.datacenter)
    )
    return any(row and abs(now_s - row.at_s) < REVOKED_SERVER_S for row in revocations)


def all_sign_under(root_id: str, datacenters: Iterable[list[CARoot] | None]) -> bool:
    """Returns True if all datacenters with a mesh sign under this root. None stands for a silent one."""
    return all(
        roots == []
        or any(
            row.active and row.id == root_id and signers_under(row, [row]) for row in roots or ()
        )
        for roots in datacenters
    )


async def _prune_if_unused(authority: CertificateAuthority, roots: list[CARoot]) -> None:
    context = authority.context
    active_id = authority.active_root().id
    if not all_sign_under(active_id, [roots, *(await roots_elsewhere(context)).values()]):
        return
    record = context.membership.current
    machines = sum(
        not record.roles.separates(context.datacenter, row.datacenter) for row in record.members()
    )
    wait_s = RENEWAL_S + RENEWAL_S_PER_MACHINE * machines
    log.info("a server was revoked, so the replaced CA roots are deleted in %d s", wait_s)
    await asyncio.sleep(wait_s)
    backoff = Backoff(POLL_S_MIN, POLL_S_MAX)
    unused = {root.id for root in roots} - {active_id}
    primary = context.config.identity.primary_datacenter
    # A datacenter that has failed meanwhile may have old leaves.
    while all_sign_under(active_id, (others := await roots_elsewhere(context)).values()):
        # A secondary would copy the roots from the primary again.
        if unused.isdisjoint(root.id for root in others.get(primary) or ()):
            await authority.prune(ExpiryClock(context.unix_ns), unused)
            return
        await asyncio.sleep(backoff.fail())
