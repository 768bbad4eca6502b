"""The built-in provider of the CA. It keeps keys and certificates in the replicated state.

This follows agent/connect/ca/provider_consul.go. The ID of the provider's state is computed from the
settings, as in Consul, so that servers of both kinds can take leadership over from each other. The provider
itself keeps nothing in memory but the parsed form of the last signer.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from copy import replace
from datetime import datetime, timedelta
from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple, Self, override

from msgspec import Struct

from proconsul.domain.base import raw_time
from proconsul.domain.errors import CaNotReadyError, DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import marked_serial
from proconsul.domain.mesh.ca.config import AuthorityConfig
from proconsul.domain.mesh.ca.spiffe import SigningId, authority_common_name
from proconsul.pki.ca import (
    BACKDATE,
    PLAUSIBLE_FROM,
    Authority,
    LeafSubject,
    SignedLeaf,
    authority_request,
    create_root,
    cross_sign,
    sign_intermediate,
    sign_leaf,
)
from proconsul.pki.certificates import (
    PublicKey,
    check_intermediate,
    check_key,
    check_root,
    facts_of,
    key_pem_of,
    load_key,
    utc,
)
from proconsul.pki.mesh_keys import compact_id, generate
lazy from proconsul.server.context import ServerContext

if TYPE_CHECKING:
    from proconsul.mesh.ca.vault_keys import VaultKeys


PROVIDER = "consul"
NO_PROVIDER = "internal error: CA provider is nil"
NOT_INITIALIZED = "provider not initialized"
VAULT_SLACK_NS = 30 * 10**9
"""Vault counts a lifetime by its own clock, and from the arrival of our request."""

type Sign = Callable[[str], Awaitable[str]]
"""Turns the request for an intermediate into its certificate, both in PEM."""


class CaError(DomainError):
    """The CA cannot do what was asked. Messages that Consul has, too, are the same."""


class UninitializedCaError(CaError, CaNotReadyError):
    """This CA has no provider, root or key yet."""


class SigningRequest(NamedTuple):
    """A request in PEM, and the key that has signed it."""

    pem: str
    key: PublicKey


class CaProvider(Struct, frozen=True):
    """The provider for one configuration. `trust` is the trust domain of the mesh."""

    context: "ServerContext"  # noqa: UP037 - the import stays lazy
    config: AuthorityConfig
    trust: SigningId
    has_own_root: bool
    """True in the primary and in a branch."""
    vault_keys: VaultKeys
    """Every provider needs them, because the previous signer may be in Vault."""

    @property
    def id(self) -> str:
        """The ID of the state for these settings. Every version of Consul finds it."""
        connect = self.context.store.connect
        typed = connect.provider_state(self._typed_id)
        root = connect.active_root().value
        is_in_use = self.has_own_root and typed and root and typed.root_in([root])
        return self._typed_id if is_in_use else self._state_id()

    @property
    def _typed_id(self) -> str:
        """The ID that Consul uses since 1.11. We use it only during `rotation.replace_root`."""
        return self._state_id(self.config.private_key_type, str(self.config.private_key_bits))

    def _state_id(self, *key_type: str) -> str:
        config = self.config
        role = str(self.has_own_root).lower()
        what = ",".join((config.private_key, config.root_cert, *key_type, role))
        return hashlib.sha256(what.encode()).digest().hex(":")

    def has_other_key_type(self) -> bool:
        """Returns True if the signing key is not of the type and size that the settings name."""
        facts = facts_of(self.signing_pem)
        return (facts.key_type, facts.key_bits) != self.config.key_type

    @property
    def state(self) -> ca.CAConsulProviderState | None:
        """Key and certificates, which only servers may know; None if there are none yet."""
        return self.context.store.connect.provider_state(self.id)

    @property
    def root_pem(self) -> str:
        """The root certificate; empty if there is none yet."""
        state = self.state
        return state.root_cert if state is not None else ""

    @property
    def signing_pem(self) -> str:
        """The certificate whose key signs leaf certificates; empty if there is none yet."""
        state = self.state
        if state is None:
            return ""
        return state.signing_cert if self.has_own_root else state.intermediate_cert

    async def prepared(self) -> Self:
        """Returns the provider, ready for use with new settings. Raises `ProconsulError`."""
        return self

    async def has_key(self) -> bool:
        return self.state is not None

    async def renewal_due_s(self) -> float:
        """Returns the seconds until half of the signing certificate's life is over; 0 if it is due."""
        return facts_of(self.signing_pem).validity.due_in_s(self.now().timestamp(), share=0.5)

    async def active_row(self) -> ca.CARoot:
        """Returns the row of a primary's root, with this provider's key as the signer."""
        row = await root_row(self.root_pem, self.trust.cluster_id)
        if (pem := self.signing_pem) == row.root_cert:
            return row
        key_id = facts_of(pem).subject_key_id
        return replace(
            row, name="Vault CA Primary Cert", signing_key_id=key_id, intermediate_certs=[pem]
        )

    # -- keeping state ---------------------------------------------------------------------

    async def adopt_old_state(self, active: ca.CARoot | None) -> None:
        """Moves a state that an older version, of Consul or proconsul, kept under another ID.

        `active` is the root whose key must not be lost.
        """
        if self.state is not None and self.state.intermediate_cert:
            # Earlier versions mistook the intermediate's key for the root's when the role changed.
            await self.save(replace(self.state, id=replace(self, has_own_root=False).id))
            await self.forget()
        if self.state is not None:
            if self.id == self._typed_id:  # Consul 1.8 does not look there
                await self.save(replace(self.state, id=self._state_id()))
                await self.delete_state(self._typed_id)
            return
        connect = self.context.store.connect
        old = connect.provider_state(f"{self.config.private_key},{self.config.root_cert}")
        if old is None and active is not None:
            old = connect.signing_state(active)
        if old is not None and not old.intermediate_cert:
            await self.save(replace(old, id=self.id))
            await self.delete_state(old.id)

    async def make_root(self) -> None:
        """Stores the root that the settings contain, or a new one, unless there is a root already.

        Raises `CertificateError` if the user's key and root cannot be used.
        """
        if self.root_pem:
            return
        serial = 0 if self.config.root_cert else await self.next_serial()
        now = max(self.now(), PLAUSIBLE_FROM)
        key_pem, root_pem = await asyncio.to_thread(self._make_root, serial, now)
        await self.save(
            ca.CAConsulProviderState(id=self.id, private_key=key_pem, root_cert=root_pem)
        )

    def _make_root(self, serial: int, now: datetime) -> tuple[str, str]:
        config = self.config
        if config.private_key:
            key_pem = config.private_key
            key = load_key(config.private_key)
            check_key(key)
        else:
            key = generate(config.private_key_type, config.private_key_bits)
            key_pem = key_pem_of(key)
        if config.root_cert:
            check_root(config.root_cert, key_pem)
            return key_pem, config.root_cert
        name = authority_common_name(compact_id(), self.trust.cluster_id, primary=True)
        lifetime = timedelta(seconds=config.root_ttl_ns / 1e9)
        return key_pem, create_root(
            trust=self.trust, name=name, key=key, serial=serial, now=now, lifetime=lifetime
        )

    async def new_intermediate(self, root_pem: str, sign: Sign) -> ca.CAConsulProviderState:
        """Creates a key and has it certified. The caller saves the state. Raises `ProconsulError`."""
        key_pem, request = await asyncio.to_thread(self._request)
        pem = await self.certified(request, root_pem, sign)
        return ca.CAConsulProviderState(
            id=self.id, private_key=key_pem, root_cert=root_pem, intermediate_cert=pem
        )

    def _request(self) -> tuple[str, str]:
        key = generate(self.config.private_key_type, self.config.private_key_bits)
        name = authority_common_name(compact_id(), self.trust.cluster_id, primary=False)
        return key_pem_of(key), authority_request(self.trust, name, key)

    async def certified(self, request: str, root_pem: str, sign: Sign) -> str:
        """Returns the verified certificate for the request of an intermediate."""
        pem = await sign(request)
        await asyncio.to_thread(check_intermediate, pem, root_pem, request, self.trust, self.now())
        return pem

    async def save(self, state: ca.CAConsulProviderState) -> None:
        await self._write(ca.CA_SET_PROVIDER_STATE, state)

    async def forget(self) -> None:
        """Deletes the key and the certificates."""
        await self.delete_state(self.id)

    async def forget_previous(self) -> None:
        """Deletes the keys of the other role, retired ones, and those from before a change of provider."""
        states = self.context.store.connect.signing_states()
        has_vault = any(state.in_vault for state in states)
        for state in states:
            is_previous = has_vault or state.is_retired or state.is_delegated == self.has_own_root
            if state.id != self.id and is_previous:
                await self.delete_state(state.id)

    async def delete_state(self, state_id: str) -> None:
        await self._write(ca.CA_DELETE_PROVIDER_STATE, ca.CAConsulProviderState(id=state_id))

    async def _write(self, op: str, state: ca.CAConsulProviderState) -> None:
        replaced = self.context.store.connect.provider_state(state.id)
        request = ca.CARequest(op=op, datacenter=self.context.datacenter, provider_state=state)
        await self.context.apply(MessageType.CONNECT_CA, request)
        if replaced is not None and replaced.in_vault:
            self.vault_keys.retired.append(replaced.private_key)

    async def next_serial(self) -> int:
        request = ca.CARequest(
            op=ca.CA_INCREMENT_PROVIDER_SERIAL, datacenter=self.context.datacenter
        )
        return int(await self.context.apply(MessageType.CONNECT_CA, request))

    # -- signing ---------------------------------------------------------------------------

    async def sign_leaf(
        self,
        request: SigningRequest,
        subject: LeafSubject,
        state: ca.CAConsulProviderState,
        serial: int,
        ends_ns: int | None = None,
    ) -> SignedLeaf:
        """Returns a leaf that the key in `state` signs. It expires no later than Unix time `ends_ns`.

        `serial` is a result of `next_serial`, which Vault ignores. Raises `CertificateError` and `CaError`.
        """
        if state.in_vault:
            ttl_ns = self._leaf_ttl_ns(ends_ns and ends_ns - VAULT_SLACK_NS)
            return await self.vault_keys.sign_leaf(request.pem, subject, state, ttl_ns)
        signer = _leaf_signer(state.signing_cert, state.private_key)
        if subject.markers:
            serial = marked_serial(subject.markers, serial)
        now = self.now()
        # The lifetime counts from the backdated beginning.
        ttl_ns = self._leaf_ttl_ns(ends_ns and ends_ns + BACKDATE.seconds * 10**9)
        valid = timedelta(microseconds=ttl_ns // 1000)
        sign = partial(sign_leaf, request.key, subject, signer, serial, now, valid)
        return sign() if signer.signs_quickly(subject) else await asyncio.to_thread(sign)

    def _leaf_ttl_ns(self, ends_ns: int | None) -> int:
        if ends_ns is None:
            return self.config.leaf_ttl_ns
        # Certificates count whole seconds, and Vault takes a lifetime of 0 for its default.
        if (left_s := (ends_ns - self.context.unix_ns()) // 10**9 - 1) < 1:
            raise CaError("the token is about to expire: sign in again")
        return min(self.config.leaf_ttl_ns, left_s * 10**9)

    async def sign_intermediate(self, request_pem: str, holder: str = "") -> str:
        """Returns the intermediate of another datacenter (PEM). Raises `CaError`, `SigningRequestError`."""
        signer = self._root()
        serial = await self.next_serial()
        now = self.now()
        valid = timedelta(microseconds=self.config.intermediate_ttl_ns // 1000)
        return await asyncio.to_thread(
            sign_intermediate, request_pem, signer, self.trust, serial, now, valid, holder
        )

    async def cross_sign(self, new_root_pem: str) -> str:
        """Returns a new root, signed by the present one (PEM). Raises `CaError`, `CertificateError`."""
        signer = self._root()
        serial = await self.next_serial()
        now = self.now()
        valid = 2 * timedelta(microseconds=self.config.leaf_ttl_ns // 1000)
        return await asyncio.to_thread(cross_sign, new_root_pem, signer, serial, now, valid)

    def _root(self) -> Authority:
        state = self.state
        if state is None or not state.private_key or not state.root_cert or state.intermediate_cert:
            raise UninitializedCaError(NOT_INITIALIZED)
        return Authority(state.root_cert, state.private_key)

    def now(self) -> datetime:
        return utc(self.context.unix_ns())


class RekeyedProvider(CaProvider, frozen=True):
    """Creates another root beside the active one, whose state has the usual ID."""

    @property
    @override
    def id(self) -> str:
        return self._typed_id


@lru_cache(maxsize=1)
def _leaf_signer(certificate_pem: str, key_pem: str) -> Authority:
    """Returns the same object until the signer changes, so that it is parsed only once."""
    return Authority(certificate_pem, key_pem)


def cross_signed(root: ca.CARoot) -> list[str]:
    """Returns the root's copies that earlier roots have signed, without any datacenter's intermediate."""
    if not root.intermediate_certs:
        return []
    key_id = facts_of(root.root_cert).subject_key_id
    return [pem for pem in root.intermediate_certs if facts_of(pem).subject_key_id == key_id]


async def root_row(pem: str, cluster_id: str) -> ca.CARoot:
    """Returns the row of an active root for the state. Raises `CertificateError`."""
    return await asyncio.to_thread(read_root, pem, cluster_id)


def read_root(pem: str, cluster_id: str) -> ca.CARoot:
    """Parses a certificate into the row of an active root. It blocks, and raises `CertificateError`."""
    found = facts_of(pem)
    return ca.CARoot(
        id=found.fingerprint,
        name="Consul CA Root Cert",
        serial_number=found.serial & ((1 << 64) - 1),
        signing_key_id=found.subject_key_id,
        external_trust_domain=cluster_id,
        raw_not_before=raw_time(int(found.not_before.timestamp()) * 1_000_000_000),
        raw_not_after=raw_time(int(found.not_after.timestamp()) * 1_000_000_000),
        root_cert=pem,
        active=True,
        private_key_type=found.key_type,
        private_key_bits=found.key_bits,
    )
