"""The leader routines for Vault. Leadership never waits for them, so an outage stops only signing."""

import logging
from collections.abc import Awaitable, Callable
from copy import replace

from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.vault_keys import VaultKey
from proconsul.rpc.blocking import next_change
from proconsul.runtime.backoff import Backoff
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

CHECK_S = 60.0
RETRY_S_MIN = 1.0
RETRY_S_MAX = 15.0


async def repeat(
    authority: CertificateAuthority, step: Callable[[CertificateAuthority], Awaitable[float]]
) -> None:
    """Runs `step` again after the seconds that it returns, or when the CA changes."""
    backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        _, _, watch = authority.context.store.connect.roots_and_config()
        try:
            wait_s = await step(authority)
            backoff.reset()
        except (ProconsulError, TimeoutError) as error:
            log.error("the CA cannot use Vault, will retry: %s", error)
            wait_s = backoff.fail()
        await next_change([watch], wait_s)


async def renew_tokens(authority: CertificateAuthority) -> float:
    """Renews the token of the settings, and that of a key which still signs during a handover."""
    keys = authority.vault_keys
    clients = []
    if provider := authority.vault_provider():
        clients.append(keys.client(provider.vault.access))
    if (signer := authority.signer()) and signer.in_vault:
        clients.append(keys.client_for(VaultKey.decode(signer.private_key)))
    left_s = [await client.renew_token() for client in dict.fromkeys(clients)]
    return min([CHECK_S, *(seconds / 3 for seconds in left_s if seconds)])


async def maintain_keys(authority: CertificateAuthority) -> float:
    """Replaces an intermediate that is missing or due, and deletes unused keys."""
    await authority.vault_keys.delete_retired()
    if provider := authority.vault_provider():
        if provider.has_own_root:
            async with authority.changing:
                await _maintain_primary(authority)
        elif not await provider.has_key():
            authority.reconfigured.fire()
    return CHECK_S


async def _maintain_primary(authority: CertificateAuthority) -> None:
    provider = authority.vault_provider()
    if provider is None or not provider.has_own_root:
        return
    root = await provider.read_root()
    signer = authority.signer()
    if not root and (not provider.root or (signer and signer.is_delegated)):
        root = await provider.generate_root()
    elif provider.root and root != provider.root:
        # The federation may have rotated away from that root because its key had leaked.
        raise provider.other_root()
    provider = replace(provider, root=root)
    await provider.make_root()
    await authority.activate(provider)
