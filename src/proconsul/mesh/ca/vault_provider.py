"""Vault as the provider of the CA, with the mounts and policies of agent/connect/ca/provider_vault.go.

No key leaves Vault. Every datacenter signs leaves with an intermediate, the primary too.
"""

import asyncio
import hashlib
import logging
from copy import replace
from functools import partial
from typing import Self, override

from msgspec import structs

from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.spiffe import authority_common_name
from proconsul.domain.mesh.ca.vault_config import Mount, VaultConfig
from proconsul.mesh.ca.provider import (
    NOT_INITIALIZED,
    CaError,
    CaProvider,
    Sign,
    UninitializedCaError,
)
from proconsul.mesh.ca.vault_client import VaultData, VaultError
from proconsul.mesh.ca.vault_keys import ROLE, ROLE_SETTINGS, VaultKey
from proconsul.pki.ca import load_authority_request
from proconsul.pki.certificates import check_root_chain, facts_of
from proconsul.pki.mesh_keys import compact_id

log = logging.getLogger("proconsul.connect.ca")


class VaultProvider(CaProvider, frozen=True):
    """`root` is the certificate under which a primary signs. Methods raise `ProconsulError`."""

    vault: VaultConfig
    root: str

    @property
    @override
    def id(self) -> str:
        mount = self.vault.intermediate
        config = self.config
        place = f"{self.vault.access.address},{mount.namespace},{mount.path}"
        root = self.root.strip() if self.has_own_root else ""
        what = f"{place},{config.private_key_type},{config.private_key_bits},{root}"
        prefix = ca.VAULT_PRIMARY_STATE if self.has_own_root else ca.VAULT_STATE
        return prefix + hashlib.sha256(what.encode()).hexdigest()

    @override
    async def prepared(self) -> Self:
        await self.vault_keys.client(self.vault.access).renew_token()
        await self._prepare_intermediate_mount()
        if not self.has_own_root:
            return self
        return structs.replace(self, root=await self.read_root() or await self.generate_root())

    @override
    async def has_key(self) -> bool:
        return self.state is not None and await self.vault_keys.exists(self.state.private_key)

    # -- the root --------------------------------------------------------------------------

    async def read_root(self) -> str:
        """Returns the root mount's certificate, followed by its issuers; empty if it has none."""
        if not self.vault.root.path:
            raise CaError("a primary needs RootPKIPath: add it with `connect ca set-config`")
        try:
            pem = (await self._call(self.vault.root, "cert/ca_chain")).certificate
        except VaultError as error:
            # Anybody may read this path, so 403 means that nothing is mounted there.
            if error.status in (403, 404) or "no default issuer" in str(error):
                return ""
            raise
        if not pem:
            return ""
        await asyncio.to_thread(check_root_chain, pem)
        is_known = self.root and facts_of(self.root).fingerprint == facts_of(pem).fingerprint
        return self.root if is_known else f"{pem.strip()}\n"

    async def generate_root(self) -> str:
        """Creates a root in Vault, and returns it."""
        ttl = f"{self.config.root_ttl_ns // 10**9}s"
        body = {**self._names(is_root=True), **self._key_type(), "ttl": ttl}
        await self._write_mounted(self.vault.root, ttl, "root/generate/internal", body)
        return await self.read_root()

    @override
    async def make_root(self) -> None:
        """Makes sure that there is an intermediate under `root` in the first half of its life."""
        if not await self.has_key() or await self.renewal_due_s() <= 0:
            holder = self.context.membership.roles.holder(self.context.datacenter)
            sign = partial(self.sign_intermediate, holder=holder)
            await self.save(await self.new_intermediate(self.root, sign))

    @override
    async def sign_intermediate(self, request_pem: str, holder: str = "") -> str:
        if not self.root or not self.vault.root.path:
            raise UninitializedCaError(NOT_INITIALIZED)
        await asyncio.to_thread(load_authority_request, request_pem, self.trust)
        ttl = self.vault_keys.ttl(self.config.intermediate_ttl_ns, self.root)
        body = {**self._names(), "csr": request_pem, "max_path_length": 0, "ttl": ttl}
        if holder:
            body["ou"] = holder
        return await self._signed_by_root("root/sign-intermediate", body)

    @override
    async def cross_sign(self, new_root_pem: str) -> str:
        return await self._signed_by_root("root/sign-self-issued", {"certificate": new_root_pem})

    async def _signed_by_root(self, path: str, body: object) -> str:
        if await self.read_root() != self.root:
            raise self.other_root()
        pem = (await self._call(self.vault.root, path, body)).certificate
        if facts_of(pem).authority_key_id != facts_of(self.root).subject_key_id:
            raise self.other_root()
        return f"{pem.strip()}\n"

    def other_root(self) -> CaError:
        return CaError(
            f"RootPKIPath {self.vault.root.path} in Vault does not have the mesh's active root: "
            "correct or confirm the path with `connect ca set-config`"
        )

    # -- the intermediate ------------------------------------------------------------------

    @override
    async def new_intermediate(self, root_pem: str, sign: Sign) -> ca.CAConsulProviderState:
        mount = self.vault.intermediate
        await self._prepare_intermediate_mount()
        body = {**self._names(), **self._key_type()}
        created = await self._call(mount, "intermediate/generate/internal", body)
        if not created.key_id:
            raise VaultError("the new key has no ID: use Vault 1.11 or later")
        key = VaultKey(self.vault.access, mount, created.key_id)
        try:
            pem = await self.certified(created.csr, root_pem, sign)
            imported = await self._call(mount, "intermediate/set-signed", {"certificate": pem})
        except BaseException:
            self.vault_keys.retired.append(key.encode())
            raise
        issuers = {key_id: issuer for issuer, key_id in (imported.mapping or {}).items()}
        if key.key_id not in issuers:
            raise VaultError(f"{mount.path} has not imported the new intermediate")
        reference = replace(key, issuer_id=issuers[key.key_id]).encode()
        return ca.CAConsulProviderState(
            id=self.id, private_key=reference, root_cert=root_pem, intermediate_cert=pem
        )

    async def _prepare_intermediate_mount(self) -> None:
        mount = self.vault.intermediate
        ttl = f"{self.config.intermediate_ttl_ns // 10**9}s"
        await self._write_mounted(mount, ttl, f"roles/{ROLE}", ROLE_SETTINGS)
        try:
            await self._call(_mounts(mount), f"{mount.path}/tune", {"max_lease_ttl": ttl})
        except VaultError as error:  # Vault's operators may manage the mount themselves
            log.warning("could not set max_lease_ttl of %s to %s: %s", mount.path, ttl, error)

    # -- requests --------------------------------------------------------------------------

    async def _write_mounted(self, mount: Mount, ttl: str, path: str, body: object) -> VaultData:
        """Writes to a PKI engine, and mounts it first if it does not exist."""
        try:
            return await self._call(mount, path, body)
        except VaultError as error:
            if error.status != 404:
                raise
        engine = {"type": "pki", "description": "service mesh", "config": {"max_lease_ttl": ttl}}
        await self._call(_mounts(mount), mount.path, engine)
        return await self._call(mount, path, body)

    async def _call(self, mount: Mount, path: str, body: object = None) -> VaultData:
        return await self.vault_keys.client(self.vault.access).call(mount, path, body)

    def _names(self, *, is_root: bool = False) -> dict[str, object]:
        name = authority_common_name(compact_id(), self.trust.cluster_id, primary=is_root)
        return {
            "common_name": name,
            "exclude_cn_from_sans": True,
            "uri_sans": self.trust.uri,
        }

    def _key_type(self) -> dict[str, object]:
        return {"key_type": self.config.private_key_type, "key_bits": self.config.private_key_bits}


def _mounts(mount: Mount) -> Mount:
    return replace(mount, path="sys/mounts")
