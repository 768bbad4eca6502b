"""Decides when a datacenter begins to sign under a root that its previous root has not cross-signed.

A new primary lacks the key of the old root, and a datacenter that joins a federation has an unrelated root.
In both cases, a proxy that meets a new certificate before it has the new root refuses the call. So the new
root is published first, and the previous key goes on signing until the other datacenters trust that root.
This period is the *handover*. It ends 10 s after nobody is awaited any more, so that the root also reaches
the proxies.

    another full member                              it is awaited
    trusts only the old root                         yes
    trusts both roots, or neither                    no
    trusts only the new root                         no, and silent datacenters are no longer awaited
    does not respond                                 yes, since its proxies may still run
    does not respond, and is often offline           no

Waiting normally costs no call. But a datacenter that trusts only the new root refuses our present leaves, so
a silent one is then given up. The same holds once an operator has rotated the root. Branches are never
awaited, and a branch awaits nobody. All waiting ends at the deadline of `_is_overdue`.

The roots in the state show that a handover is pending, so a new leader resumes it.

The deadline is half the `LeafCertTTL` after the start, or as long before the previous certificate expires. If
that certificate expires while no leader runs, signing may wait three hours for a silent datacenter. After the
handover, the primary signs with its root, and a secondary gets a new intermediate and the primary's trust
domain. During the change, callers accept a service's identity in both trust domains, and terminating gateways
accept both server names. A running Envoy keeps the old domain in the names of its clusters, because renaming
them would replace them all.

The steps use only Consul's Raft commands, but a leader that runs Consul does not wait, and cannot take the CA
over. Proxies do not acknowledge roots. One whose agent is cut off for the whole handover refuses new
certificates until the agent is back.

The old primary cannot be asked to cross-sign, since it may be gone, and an intermediate may not cross-sign.
The new root cannot be published as an inactive one, because Consul's secondaries copy only the active root.

See docs/design/certificates.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from proconsul.domain.errors import ConnectDisabledError
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.provider import cross_signed
from proconsul.pki.certificates import facts_of
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.timers.expiry import PLAUSIBLE_FROM_NS, ExpiryClock
from proconsul.server.timers.root_timer import other_datacenters
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

PROPAGATION_S = 10.0
"""The time that roots get to travel from servers to proxies. It usually takes milliseconds."""
POLL_S_MIN = 1.0
POLL_S_MAX = 30.0
QUERY_S = 5.0


async def hand_over_forever(
    authority: CertificateAuthority, finish: Callable[[str], Awaitable[None]]
) -> None:
    """Calls `finish` with the ID of the active root whenever it is safe to begin signing under it."""
    poll_s = POLL_S_MIN
    reported: list[str] = []
    clock = ExpiryClock(authority.context.unix_ns)
    while True:
        _, root, watch = authority.context.store.connect.active_root()
        if root is None or (previous := authority.previous_signer()) is None:
            poll_s = POLL_S_MIN
            reported = []
            await next_change([watch])
            clock = ExpiryClock(authority.context.unix_ns)
            continue
        try:
            awaited = await awaited_datacenters(authority, root, previous, clock)
            if not awaited:
                await asyncio.sleep(PROPAGATION_S)
                await finish(root.id)
            elif awaited != reported:
                reported = awaited
                log.info("signing with the previous CA key until %s trust the new root", awaited)
        except (ProconsulError, TimeoutError) as error:
            log.warning("still signing with the previous CA key, will retry: %s", error)
        await asyncio.sleep(poll_s)
        poll_s = min(poll_s * 1.1, POLL_S_MAX)


async def awaited_datacenters(
    authority: CertificateAuthority,
    root: ca.CARoot,
    previous: ca.CAConsulProviderState,
    clock: ExpiryClock,
) -> list[str]:
    """Returns the sorted datacenters that have to trust `root` before it replaces the `previous` signer."""
    context = authority.context
    responses = await roots_elsewhere(context)
    trusted = {name: roots for name, roots in responses.items() if roots}
    old_roots = [
        previous.root_in(roots)
        for roots in (context.store.connect.roots().value, *trusted.values())
    ]
    # The last leaves of the previous key have to be renewed before it expires or its root is pruned.
    margin_ns = authority.provider().config.leaf_ttl_ns // 2
    if _is_overdue(previous, old_roots, margin_ns, clock):
        return []
    accept_old = {name for name, roots in trusted.items() if previous.root_in(roots)}
    accept_new = {name for name, roots in trusted.items() if root.id in {row.id for row in roots}}
    # Proxies outlive their servers, so silent datacenters count, too. They do not if waiting costs calls
    # elsewhere, or if an operator has since rotated the root, which cross-signs it.
    is_urgent = accept_new - accept_old or cross_signed(root)
    silent = {name for name, roots in responses.items() if roots is None}
    return sorted((accept_old - accept_new) | (set() if is_urgent else silent))


def _is_overdue(
    previous: ca.CAConsulProviderState,
    old_roots: list[ca.CARoot | None],
    margin_ns: int,
    clock: ExpiryClock,
) -> bool:
    """Returns True if the handover has to end, whichever datacenters still lack the new root.

    The last leaves of the previous key have to be renewed before it expires, or before its root is pruned. So
    the deadline is `margin_ns`, which is half of a leaf's lifetime, after the first datacenter has replaced
    the old root. It is earlier if the key's certificate expires within another such margin. A certificate
    that is not valid yet, because a wrong clock has made it, ends the handover immediately.

    `old_roots` has the root of `previous` as each datacenter stores it, beginning with this one.
    """
    now_ns = clock.read()
    begins_ns, ends_ns = (int(at_s) * 10**9 for at_s in facts_of(previous.signing_cert).validity)
    rotations_ns = [old.rotated_out_ns if old else 0 for old in old_roots]
    began_ns = rotations_ns[0]
    if began_ns >= PLAUSIBLE_FROM_NS and max(began_ns, now_ns) < begins_ns:
        return True  # The certificate is from a clock that was ahead.
    deadlines_ns = [at_ns + margin_ns for at_ns in rotations_ns if at_ns >= PLAUSIBLE_FROM_NS]
    deadline_ns = min([ends_ns - margin_ns, *deadlines_ns])
    return clock.has_ended(deadline_ns, min(deadline_ns - began_ns, margin_ns))


async def roots_elsewhere(context: ServerContext) -> dict[str, list[ca.CARoot] | None]:
    """Returns the mesh's roots in each other full member. In a branch, the result is empty.

    The value is an empty list for a datacenter without a mesh, and None for one that does not respond. A
    silent one that is declared as often offline is left out, so that nothing waits for it.
    """
    if context.is_branch:
        return {}
    names = await other_datacenters(context)
    roles = context.membership.roles
    others = sorted(names - roles.branches)
    responses = await gather_in_order(*(_roots_in(context, name) for name in others))
    return {
        name: roots
        for name, roots in zip(others, responses, strict=True)
        if roots is not None or not roles.reachability(name).often_offline
    }


async def _roots_in(context: ServerContext, datacenter: str) -> list[ca.CARoot] | None:
    """Returns None if the datacenter's leader does not respond."""
    request = DCSpecificRequest(datacenter=datacenter)
    try:
        async with asyncio.timeout(QUERY_S):
            response = await context.call_datacenter(methods.CONNECT_CA_ROOTS, datacenter, request)
    except ConnectDisabledError:
        return []
    except ProconsulError, TimeoutError:
        return None
    return response.roots or []
