"""Changes the settings of the CA, and rotates the root if they need another one."""

import asyncio
import logging
from copy import replace
from typing import TYPE_CHECKING

from msgspec.structs import astuple

from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import ServerSet
from proconsul.domain.error_decoder import wrap_error
from proconsul.domain.errors import ProviderStateError
from proconsul.domain.mesh.ca import config as ca_config
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.vault_config import VAULT, parse_vault
from proconsul.mesh.ca.provider import (
    NO_PROVIDER,
    PROVIDER,
    CaError,
    CaProvider,
    RekeyedProvider,
    UninitializedCaError,
)
from proconsul.pki.certificates import CertificateError, facts_of, load_key
from proconsul.state.errors import StateError
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.mesh.ca.authority import CertificateAuthority

log = logging.getLogger("proconsul.connect.ca")

# The limits for all trusted roots together. They are written and loaded in one call, and anybody may read
# them. Each rotation adds one root, which stays for six days by default.
ROOTS_MAX = 64
ROOTS_CHARS_MAX = 512 * 1024
"""The limit for the PEM of all trusted roots. A further rotation fails until a replaced root is removed."""

NO_CROSS_SIGNING = (
    "The current CA Provider does not support cross-signing. You can try again with "
    "ForceWithoutCrossSigningSet but this may cause disruption - see documentation for more."
)


async def reconfigure(authority: CertificateAuthority, given: ca.CAConfiguration) -> None:
    """Applies new settings. The caller holds `changing`. Raises `ProconsulError`."""
    old = authority.config
    if old is None:
        raise UninitializedCaError(NO_PROVIDER)
    if given.state and given.state != old.state:
        raise ProviderStateError
    # the ID of the cluster never changes
    config = replace(given, cluster_id=old.cluster_id, state=_test_state(given) or old.state)
    # With the same settings, Vault may have another root by now.
    if config.provider != VAULT and _is_same(config, old):
        return
    _known_provider(config.provider)
    try:
        settings = ca_config.parse(config.config)
        if config.provider == VAULT:
            parse_vault(config.config, needs_root=authority.has_own_root)
            _require_vault_support(authority.context.raft_servers(), config, old)
            _refuse_new_key_type(authority, config)
        new = await authority.provider(config).prepared()
    except ProconsulError as error:
        raise wrap_error("error configuring provider", error, CaError) from error
    if authority.has_own_root:
        if _needs_new_key(authority.provider(old), new) and config.provider == PROVIDER:
            await replace_root(authority, config, old)
        else:
            await _change(authority, config, new, old)
        return
    # a secondary does not use this key, but a primary restored from this state will
    if settings.private_key:
        await asyncio.to_thread(_check_key, settings.private_key)
    if not _is_same(config, old):
        await authority.set_config(config)
        log.info("Secondary CA provider config updated")
    authority.reconfigured.fire()


async def replace_root(
    authority: CertificateAuthority, config: ca.CAConfiguration, old: ca.CAConfiguration
) -> None:
    """Rotates the built-in provider's root, although `config` selects the same state as `old`.

    The caller holds `changing`. Raises `ProconsulError`.
    """
    new = authority.provider(config)
    await new.adopt_old_state(
        authority.active_root()
    )  # an earlier attempt may have been interrupted
    await _change(authority, config, RekeyedProvider(*astuple(new)), old)
    await new.adopt_old_state(authority.active_root())


def _is_same(config: ca.CAConfiguration, old: ca.CAConfiguration) -> bool:
    return (config.provider, config.config) == (old.provider, old.config)


def _test_state(given: ca.CAConfiguration) -> dict[str, str]:
    """Consul's own provider shows the setting `test_state` as its state. The tests of clients rely on it."""
    state = (given.config or {}).get("test_state")
    if given.provider == VAULT or not isinstance(state, dict):
        return {}
    return {key: value for key, value in state.items() if isinstance(value, str)}


def _needs_new_key(before: CaProvider, new: CaProvider) -> bool:
    if new.config.private_key or new.config.key_type == before.config.key_type:
        return False
    return bool(new.signing_pem) and new.has_other_key_type()


def _require_vault_support(
    servers: ServerSet, config: ca.CAConfiguration, old: ca.CAConfiguration
) -> None:
    """Raises `CaError` if a server could not sign with these settings when it leads."""
    problem = servers.refusal(Capability.VAULT_KEY_REFERENCES, "cannot use our keys in Vault")
    if problem and old.provider == VAULT:
        return  # Consul has its own provider for Vault
    if problem:
        raise CaError(problem.reason)


def _refuse_new_key_type(authority: CertificateAuthority, config: ca.CAConfiguration) -> None:
    """Raises `CaError` if the type of key changes, but the root in Vault would stay as it is."""
    before = authority.vault_provider()
    vault = parse_vault(config.config)
    if before is None or not before.has_own_root or not before.root:
        return
    root = authority.active_root()
    wanted = ca_config.parse(config.config).key_type
    is_same_mount = (
        vault.access.address == before.vault.access.address and vault.root == before.vault.root
    )
    current_types = before.config.key_type, (root.private_key_type, root.private_key_bits)
    if is_same_mount and wanted not in current_types:
        raise CaError("cannot update PrivateKeyType or PrivateKeyBits without changing RootPKIPath")


async def _change(
    authority: CertificateAuthority,
    config: ca.CAConfiguration,
    new: CaProvider,
    old: ca.CAConfiguration,
) -> None:
    connect = authority.context.store.connect
    is_new = new.state is None
    uses_vault = VAULT in (old.provider, config.provider)
    if config.modify_index not in (0, old.modify_index):
        raise CaError("could not set the CA configuration: it changed meanwhile, try again")
    try:
        try:
            await new.make_root()
            root = await new.active_row()
        except ProconsulError as error:
            raise wrap_error("error generating CA root certificate", error, CaError) from error
        active = connect.active_root().value
        if active is not None and root.id != active.id:
            await _rotate(authority, config, root, old)
        elif _is_same(config, old):
            await authority.activate(new)
        elif uses_vault or active is None:
            await authority.activate(new, replace(config, modify_index=old.modify_index))
        else:
            await authority.set_config(config)
    except CaError, StateError, CertificateError:
        # These errors mean that the root will not be committed later, so its key can go. (But it may be
        # committed already, since the log writes roots before it checks the settings.)
        if is_new and new.state and not new.state.root_in(connect.roots().value):
            await new.forget()  # noqa: ASYNC120 - if this is cancelled, the error does not matter
        raise
    log.info("CA provider config updated")


async def _rotate(
    authority: CertificateAuthority,
    config: ca.CAConfiguration,
    root: ca.CARoot,
    old: ca.CAConfiguration,
) -> None:
    before = authority.provider(old)
    replaced = before.state  # afterwards, the same settings may select the new state
    if crossed := await _cross_sign(authority, old, root, config.force_without_cross_signing):
        root = replace(root, intermediate_certs=[crossed, *(root.intermediate_certs or ())])
    elif replaced and replaced.in_vault:  # it signs until the new root is trusted
        root = replace(root, signing_key_id=authority.active_root().signing_key_id)
    root = authority.with_previous_signer(root)
    rows = [*authority.rotated_out(but=root.id), root]  # it may have been active before
    _refuse_surplus(rows)
    await authority.set_roots(rows, replace(config, modify_index=old.modify_index))
    if replaced and replaced != authority.previous_signer():
        await before.delete_state(replaced.id)
    log.info("CA rotated to new root under provider: provider=%s", config.provider)


async def _cross_sign(
    authority: CertificateAuthority, old: ca.CAConfiguration, root: ca.CARoot, is_forced: bool
) -> str:
    """Returns the new root, signed by the active one; empty if the rotation may do without."""
    before = authority.provider(old)
    if facts_of(authority.active_root().root_cert).not_after <= before.now():
        return ""  # an expired root cannot sign, and nobody trusts it any more
    if before.state is None and authority.previous_signer():
        return ""  # a new primary that never had the active root's key
    if is_forced:
        log.warning("ForceWithoutCrossSigning set, CA reconfiguration skipping cross-signing")
        return ""
    if before.config.disable_cross_signing:
        raise CaError(NO_CROSS_SIGNING)
    try:
        return await before.cross_sign(root.root_cert)
    except CaError as error:
        signer = "Vault" if old.provider == VAULT else "the old root"
        raise CaError(
            f"error having {signer} cross-sign cert: {error}. Or set ForceWithoutCrossSigning"
        ) from error


def _refuse_surplus(roots: list[ca.CARoot]) -> None:
    """Raises `CaError` if there would be too many trusted roots, or too long ones.

    Each certificate in a `RootCert` counts as a root, because agents load all of them as trusted.
    """
    pems = [pem for root in roots for pem in (root.root_cert, *(root.intermediate_certs or ()))]
    certificates = sum(root.root_cert.count("-----BEGIN") for root in roots)
    if certificates > ROOTS_MAX or sum(map(len, pems)) > ROOTS_CHARS_MAX:
        raise CaError(
            f"at most {ROOTS_MAX} roots with {ROOTS_CHARS_MAX} characters in all can be trusted: "
            "a replaced root is removed after twice the LeafCertTTL, so wait or shorten that"
        )


def _check_key(pem: str) -> None:
    try:
        load_key(pem)
    except CertificateError as error:
        raise CaError(
            f"error generating CA root certificate: error generating CA: {error}"
        ) from error


def _known_provider(name: str) -> None:
    if name == "aws-pca":
        raise CaError(f'could not initialize provider: CA provider "{name}" is not supported yet')
    if name not in (PROVIDER, VAULT):
        raise CaError(f'could not initialize provider: unknown CA provider "{name}"')
