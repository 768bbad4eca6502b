"""The keys of intermediates that are kept in Vault: signing with them, and deleting them.

A provider state has a reference in place of such a key. The reference names Vault's issuer and not the
mount's default, so the replicated state alone decides which key signs (docs/design/certificates.md).
"""

import logging
from collections import deque

import msgspec
from msgspec import Struct

from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.vault_config import (
    VAULT,
    Mount,
    VaultAccess,
    auth_params,
    parse_vault,
)
from proconsul.mesh.ca.vault_client import VaultClient, VaultError
from proconsul.pki.ca import LeafSubject, SignedLeaf, check_leaf
from proconsul.pki.certificates import facts_of, load_certificate
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.util.lru import store_newest

log = logging.getLogger("proconsul.connect.ca")

ROLE = "proconsul-leaf"
ROLE_SETTINGS = {
    # The server chooses the names. Consul's role `leaf-cert` copies them from the request.
    "use_csr_common_name": False,
    "use_csr_sans": False,
    "allow_any_name": True,
    "allowed_uri_sans": "spiffe://*",
    "enforce_hostnames": False,
    "key_type": "any",
    "no_store": True,
    "require_cn": False,
}
CLIENTS_MAX = 8
RETIRED_MAX = 256


class VaultKey(Struct, frozen=True):
    """Where a key is. `access` lets it sign during a handover to another provider."""

    access: VaultAccess
    mount: Mount
    key_id: str
    issuer_id: str = ""

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()

    @staticmethod
    def decode(reference: str) -> VaultKey:
        return msgspec.json.decode(reference, type=VaultKey)


class VaultKeys:
    """One server's clients of Vault, and the operations on stored keys."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._clients: dict[VaultAccess, VaultClient] = {}
        self.retired: deque[str] = deque(maxlen=RETIRED_MAX)
        """References to keys that are deleted later, so that no change of the state waits for Vault."""

    def client(self, access: VaultAccess) -> VaultClient:
        """Returns the client for these settings. Recently used ones keep their logins."""
        own_files = auth_params(self._context.config.connect.ca_config).values()
        client = self._clients.get(access) or VaultClient(access, own_files)
        return store_newest(self._clients, access, client, CLIENTS_MAX)

    def client_for(self, key: VaultKey) -> VaultClient:
        """Prefers the current credentials to those with which the key was created."""
        config = self._context.store.connect.config().value
        if config is not None and config.provider == VAULT:
            current = parse_vault(config.config)
            if (current.access.address, current.intermediate) == (key.access.address, key.mount):
                return self.client(current.access)
        return self.client(key.access)

    def ttl(self, wanted_ns: int, issuer_pem: str) -> str:
        """Returns a lifetime that ends before the issuer's, as Vault demands. Raises `VaultError`."""
        ends = facts_of(issuer_pem).not_after
        left_s = ends.timestamp() - self._context.unix_ns() / 1e9 - 60
        if left_s < 1:
            raise VaultError(f"the signing certificate is valid only until {ends}")
        return f"{int(min(wanted_ns / 1e9, left_s))}s"

    async def sign_leaf(
        self, request_pem: str, subject: LeafSubject, state: ca.CAConsulProviderState, ttl_ns: int
    ) -> SignedLeaf:
        """Returns a leaf with exactly the names of `subject`. Raises `ProconsulError`."""
        key = VaultKey.decode(state.private_key)
        body = {
            "csr": request_pem,
            "uri_sans": [subject.uri],
            "alt_names": ",".join((*subject.dns_names, *subject.markers)),
            "ip_sans": [str(address) for address in subject.addresses],
            "ttl": self.ttl(ttl_ns, state.signing_cert),
        }
        path = f"issuer/{key.issuer_id}/sign/{ROLE}"
        pem = (await self.client_for(key).call(key.mount, path, body)).certificate

        def read() -> SignedLeaf:
            check_leaf(pem, subject)
            return SignedLeaf.of(load_certificate(pem))

        return await compute(read)

    async def exists(self, reference: str) -> bool:
        """False if Vault no longer has the key, as after a restore on either side. Raises `VaultError`."""
        key = VaultKey.decode(reference)
        try:
            issuers = await self.client_for(key).call(key.mount, "issuers?list=true")
        except VaultError as error:
            if error.status != 404:
                raise
            return False
        return key.issuer_id in (issuers.keys or ())

    async def delete_retired(self) -> None:
        """Tries once to delete each retired key, and reports those that remain."""
        while self.retired:
            reference = self.retired.popleft()
            states = self._context.store.connect.signing_states()
            if any(state.private_key == reference for state in states):
                continue
            key = VaultKey.decode(reference)
            client = self.client_for(key)
            try:
                if key.issuer_id:
                    await client.call(key.mount, f"issuer/{key.issuer_id}", method="DELETE")
                await client.call(key.mount, f"key/{key.key_id}", method="DELETE")
            except VaultError as error:
                log.warning("delete the unused key %s in Vault by hand: %s", key.key_id, error)
                return
