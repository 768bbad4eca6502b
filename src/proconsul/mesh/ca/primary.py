"""The CA of the primary datacenter: its first root, or a new one if it was a secondary before.

The CA's settings belong to each datacenter. A root of the operator's outlasts a promotion only if the new
primary has its `RootCert` and `PrivateKey` beforehand. Any other key in its settings is removed, because it
may have been retired for a reason. A stolen key of the former primary is valid until the old root is pruned,
or that datacenter is removed.

A primary that has lost its state starts with the roots in the membership record, and creates a further one.
The active root's key is lost, and the snapshot's may have leaked. After a recovery from a snapshot whose root
was pruned, nothing is signed until the handover ends. With the operator's own CA for agents, the record has
no roots, so a restore into an empty primary returns to those of the snapshot.

See docs/design/certificates.md.
"""

import logging
from contextlib import suppress
from copy import replace
from typing import TYPE_CHECKING

from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.vault_config import VAULT
from proconsul.mesh.ca.provider import CaError, CaProvider, root_row
from proconsul.pki.certificates import CertificateError
from proconsul.server.replication.fingerprint import FINGERPRINT

if TYPE_CHECKING:
    from proconsul.mesh.ca.authority import CertificateAuthority

log = logging.getLogger("proconsul.connect.ca")


async def ensure_root(authority: CertificateAuthority) -> None:
    """Makes sure that the active root is one whose key is here. The caller holds `changing`.

    Raises `CaError` if a datacenter that has not changed its role lacks that key.
    """
    connect = authority.context.store.connect
    has_followed = authority.context.store.metadata.get(FINGERPRINT).value is not None
    is_promoted = has_followed and authority.is_primary  # A branch goes on following.
    if authority.config and authority.config.provider == VAULT:
        # `vault_upkeep` does the rest, because a server must be able to lead without Vault.
        if is_promoted:
            await authority.context.put_record(FINGERPRINT, None)
        return
    provider = authority.provider()
    active = connect.active_root().value
    await provider.adopt_old_state(active)
    if active is None:
        await provider.make_root()
        await authority.set_roots([await root_row(provider.root_pem, provider.trust.cluster_id)])
        log.info("initialized primary datacenter CA with provider: provider=consul")
    elif active.root_cert.strip() != provider.root_pem.strip():
        if authority.previous_signer() or has_followed:
            await _take_over(authority, provider, active)
        else:
            await provider.make_root()  # the settings may contain it
        if authority.active_root().root_cert.strip() != authority.provider().root_pem.strip():
            raise CaError(
                f'stored CA root "{active.id}" is not the active root: the key of the '
                "active root is not in the state, restore a snapshot that has it"
            )
    if is_promoted:
        # It would be stale at the next demotion.
        await authority.context.put_record(FINGERPRINT, None)
    if authority.previous_signer() is None:
        await provider.forget_previous()


async def _take_over(
    authority: CertificateAuthority, provider: CaProvider, active: ca.CARoot
) -> None:
    """Publishes a root of our own in the same trust domain. The intermediate goes on signing."""
    if provider.state and not provider.state.root_in(authority.context.store.connect.roots().value):
        await provider.forget()  # a root that was pruned must not be trusted again
    if provider.config.root_cert.strip() == active.root_cert.strip():
        with suppress(CertificateError):  # the settings of a secondary may lack the root's key
            await provider.make_root()
    config = authority.config
    if (
        config
        and not provider.root_pem
        and (provider.config.private_key or provider.config.root_cert)
    ):
        # The federation may have rotated away from this key because it had leaked.
        log.warning(
            "removing PrivateKey and RootCert from the CA's settings: they are not those of the active root"
        )
        kept = {
            key: value
            for key, value in (config.config or {}).items()
            if key.lower() not in ("privatekey", "rootcert")
        }
        await authority.set_config(replace(config, config=kept))
        provider = authority.provider()
    await provider.make_root()
    root = await root_row(provider.root_pem, provider.trust.cluster_id)
    if root.id != active.id:
        root = authority.with_previous_signer(root)
    await authority.set_roots([*authority.rotated_out(but=root.id), root])
    log.info("took the CA over from the former primary datacenter: root=%s", root.id)


async def sign_with_root(authority: CertificateAuthority, root_id: str) -> None:
    """Ends the handover to this root, unless another one has become active. Raises `ProconsulError`."""
    async with authority.changing:
        active = authority.active_root()
        provider = authority.provider()
        if active.id != root_id or not provider.has_own_root:
            return
        if provider.root_pem.strip() != active.root_cert.strip():
            raise CaError("this datacenter has no key under the active root yet")
        await authority.activate(provider, is_trusted=True)
    log.info("signing with the new CA root: root=%s", root_id)
