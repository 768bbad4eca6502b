"""The leader's loop that replaces the CA's own certificates by the rule of `util.validity`."""

from __future__ import annotations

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


async def renew_root(authority: CertificateAuthority) -> float:
    """Replaces the primary's root if it is not valid. Returns the seconds until the next check.

    A root from the operator or in Vault stays, and `federation status` reports it.
    """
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
        if fault := validity.fault(now_s):
            log.warning("replacing the CA's root, which %s: root=%s", fault, root.id)
            await replace_root(authority, config, config)
        return validity.due_in_s(now_s, share=1.0)
