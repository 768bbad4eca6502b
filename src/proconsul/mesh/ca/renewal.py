"""The leader's loop that replaces the CA's own certificates by the rule of `util.validity`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.rotation import replace_root
from proconsul.pki.certificates import facts_of
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wall_clock import until_clock_jumps
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

LOOK_S = 3600.0
RETRY_S_MIN = 1.0
RETRY_S_MAX = 30.0
WATCH_S = 3600.0
"""A leader believes that a root has expired if its clock has not jumped for this long before."""
DRIFT_S_MAX = 60.0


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


class RootRenewal:
    """Replaces the root of a primary or a branch when it expires while this server leads.

    A root that is invalid after a start or a jump of the clock stays, because the clock is more likely to
    be wrong, and a replacement deletes the key. So does one from the operator or in Vault.
    `federation status` reports all of these.
    """

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        self._watched_id = ""
        self._ends_at = 0.0
        """When the root with `_watched_id` is expected to expire, by the loop's clock."""

    async def renew(self) -> float:
        """Returns the seconds until the next check. Raises `ProconsulError`."""
        authority = self._authority
        async with authority.changing:
            config = authority.config
            root = authority.context.store.connect.active_root().value
            if (
                not (config and root)
                or authority.vault_provider()
                or authority.provider().config.root_cert
            ):
                return LOOK_S
            validity = facts_of(root.root_cert).validity
            now_s = authority.context.unix_ns() / 1e9
            left_s = validity.ends_s - now_s
            ends_at = asyncio.get_running_loop().time() + left_s
            if not (fault := validity.fault(now_s)):
                if left_s >= min(WATCH_S, authority.provider().config.root_ttl_ns / 2e9):
                    self._watched_id = root.id
                    self._ends_at = ends_at
                return left_s
            is_expected = root.id == self._watched_id and abs(ends_at - self._ends_at) < DRIFT_S_MAX
            if left_s > 0 or not is_expected:
                log.error(
                    "the CA's root %s: correct this server's clock or, if that is right, rotate"
                    " the root with `proconsul connect ca rotate`: root=%s",
                    fault,
                    root.id,
                )
                return LOOK_S
            log.warning("replacing the CA's root, which %s: root=%s", fault, root.id)
            await replace_root(authority, config, config)
            return 0.0
