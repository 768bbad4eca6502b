"""The leader's loop that replaces the CA's own certificates when they are due.

`util.validity` has the rule for intermediates, and `domain.root_renewal` the one for roots.

The old root cross-signs the new one, and each key is made where its predecessor is. An operator's root,
Vault's, and one that may not cross-sign are not renewed, and get the warning `root-not-renewed` a year ahead.

A full member that returns after years copies the roots and gets an intermediate, over the agents'
connections. A branch goes on signing under its own root, copies the anchors, and renews its root three hours
later. A cluster peer learns the new root only over its stream. One that is away until the old root is pruned
needs a new peering token.
"""

import logging
from collections.abc import Awaitable, Callable
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.diagnosis.causes.certificates import ROOT_NOT_RENEWED
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.root_renewal import RootLife
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.rotation import replace_root
from proconsul.pki.certificates import facts_of, utc
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wall_clock import until_clock_jumps
from proconsul.server.context import ServerContext
from proconsul.server.timers.root_timer import RootTimer
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.validity import WARN_BEFORE

log = logging.getLogger("proconsul.connect.ca")

LOOK_S = 3600.0
RETRY_S_MIN = 1.0
RETRY_S_MAX = 30.0
CHECKS_IN_PROBATION = 3


async def renew_forever(
    authority: CertificateAuthority, renew: Callable[[], Awaitable[float]]
) -> None:
    """Calls `renew` again after the seconds that it returns, or when the settings or the clock change.

    While clocks differ, a new certificate is due as well. A result of 0 is therefore retried with backoff.
    """
    backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        wait_s = 0.0
        try:
            if wait_s := await renew():
                backoff.reset()
        except (ProconsulError, TimeoutError) as error:
            log.error("error renewing the CA's certificate: error=%s", error)
        async with until_clock_jumps():
            await authority.reconfigured.wait(min(wait_s or backoff.fail(), LOOK_S))


async def renew_root_forever(authority: CertificateAuthority) -> None:
    """The routine of the primary's leader."""
    await renew_forever(authority, RootRenewal(authority).renew)


class RootRenewal:
    """Rotates the root of a primary or a branch when it is due. Each leader routine creates its own.

    A `PrivateKey` in the settings stays, and gets a new certificate. Otherwise the root gets a new key.
    """

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        self._timer = RootTimer(authority.context)

    async def renew(self) -> float:
        """Returns the seconds until the next check. Raises `ProconsulError`."""
        authority = self._authority
        if (root := self._renewable()) is None:
            return LOOK_S
        if not await self._timer.is_due(root, has_consul=_has_consul(authority.context)):
            if root.ends_s <= authority.context.unix_ns() / 1e9:
                log.error(
                    "the CA's root has expired: correct this server's clock or, if that is right,"
                    " rotate the root with `proconsul connect ca rotate`: root=%s",
                    root.id,
                )
            return max(RETRY_S_MIN, root.probation_s / CHECKS_IN_PROBATION)
        async with authority.changing:
            if (config := authority.config) and self._renewable() == root:
                log.info("renewing the CA's root: root=%s", root.id)
                # The flag of an earlier forced change would interrupt calls now.
                await replace_root(
                    authority, replace(config, force_without_cross_signing=False), config
                )
        return 0.0

    def _renewable(self) -> RootLife | None:
        """Returns the active root if we have generated it, and no handover to it is pending."""
        authority = self._authority
        if (root := _active_life(authority)) is None:
            return None
        return None if _why_manual(authority) or authority.previous_signer() else root


def root_warnings(authority: CertificateAuthority) -> list[Finding]:
    """Returns a warning in the root's last year, until the general warning about certificates begins."""
    context = authority.context
    now_s = context.unix_ns() / 1e9
    root = _active_life(authority) if authority.has_own_root else None
    if root is None or not root.needs_warning(now_s):
        return []
    if root.ends_s - now_s < WARN_BEFORE.total_seconds():
        return []
    name = context.datacenter
    ending = f"the mesh's root in {name} ends on {utc(int(root.ends_s) * 10**9):%F}"
    if manual := _why_manual(authority):
        remedy = investigate("set another root with `proconsul connect ca set-config`")
        return [ROOT_NOT_RENEWED.found(f"{ending}, and {manual}", datacenter=name, remedy=remedy)]
    why = (
        "servers of Consul delay its renewal" if _has_consul(context) else "its renewal is overdue"
    )
    return [ROOT_NOT_RENEWED.found(f"{ending}, and {why}", datacenter=name)]


def _active_life(authority: CertificateAuthority) -> RootLife | None:
    root = authority.context.store.connect.active_root().value
    if authority.config is None or root is None:
        return None
    begins_s, ends_s = facts_of(root.root_cert).validity
    if _why_manual(authority):
        return RootLife(root.id, ends_s, ends_s - begins_s)
    return RootLife(root.id, ends_s, authority.provider().config.root_ttl_ns / 1e9)


def _why_manual(authority: CertificateAuthority) -> Refusal | None:
    """Returns why only an operator can replace the root, if that is so."""
    if authority.vault_provider():
        return Refusal("it is in Vault")
    settings = authority.provider().config
    if settings.root_cert:
        return Refusal("it is your own")
    return Refusal("cross-signing is disabled") if settings.disable_cross_signing else None


def _has_consul(context: ServerContext) -> bool:
    ours = Capability.OWN_KINDS
    is_mixed = not context.raft_servers().has(ours)
    return is_mixed or context.replicas.refusal_in_federation(ours, "runs Consul") is not None
