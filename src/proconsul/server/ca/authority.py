"""The certificate authority of the mesh: its creation, its settings, and the rotation of its root.

This follows `CAManager` in agent/consul/leader_connect_ca.go, and agent/consul/server_connect.go. The primary
creates the root. For the intermediate of another datacenter see `secondary`.
"""

from __future__ import annotations

import asyncio
import logging
import uuid

from msgspec.structs import replace

from proconsul.cluster.rate import Signal
from proconsul.domain import ca_config
from proconsul.domain import connect as ca
from proconsul.domain.federation import raw_time
from proconsul.domain.messages import MessageType
from proconsul.domain.spiffe import SigningId
from proconsul.runtime.workers import load
from proconsul.server.ca.limits import SigningLimits
from proconsul.server.ca.primary import ensure_root
from proconsul.server.ca.provider import PROVIDER, CaError, CaProvider, root_row
from proconsul.server.context import ServerContext
from proconsul.state.errors import StateError
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

PRUNE_S = 3600.0
ROOTS_MAX, ROOTS_CHARS_MAX = 64, 512 * 1024
"""The limits for all trusted roots together. They are written and loaded in one call, and anybody may read
them. Each rotation adds one root, which stays for six days by default."""
STATE_READ_ONLY = "CA Provider State is read-only"
NO_PROVIDER = "internal error: CA provider is nil"
NO_ROOT = "internal error: CA root is nil"
NO_CROSS_SIGNING = (
    "The current CA Provider does not support cross-signing. You can try again with "
    "ForceWithoutCrossSigningSet but this may cause disruption - see documentation for more."
)


class CertificateAuthority:
    """The CA of the server's datacenter. Only the leader uses it."""

    def __init__(self, context: ServerContext) -> None:
        self.context = context
        self.limits = SigningLimits()
        self.changing = asyncio.Lock()
        """Held while settings, roots or the state of the provider change."""
        self.reconfigured = Signal()
        """Fires in a secondary when it may need another intermediate."""

    # -- current state ---------------------------------------------------------------------

    @property
    def is_primary(self) -> bool:
        return self.context.config.identity.is_primary

    @property
    def config(self) -> ca.CAConfiguration | None:
        """The current settings; None before there are any."""
        return self.context.store.connect.config().value

    def provider(self, config: ca.CAConfiguration | None = None) -> CaProvider:
        """Returns the provider for `config` or, without it, for the current settings. Raises `CaError`."""
        config = config or self.config
        if config is None:
            raise CaError(NO_PROVIDER)
        settings = ca_config.parse_lenient(config.config)
        return CaProvider(self.context, settings, SigningId(config.cluster_id), self.is_primary)

    def active_root(self) -> ca.CARoot:
        """Returns the active root. Raises `CaError` if there is none yet."""
        root = self.context.store.connect.active_root().value
        if root is None:
            raise CaError(NO_ROOT)
        return root

    def signer(self) -> ca.CAConsulProviderState | None:
        """Returns the state whose key signs leaves. The active root's `SigningKeyID` selects it."""
        connect = self.context.store.connect
        states, root = connect.signing_states(), connect.active_root().value
        if root is None or len(states) < 2:
            return next(iter(states), None)
        from proconsul.pki.certificates import facts_of

        own = [state for state in states if state.id == self.provider().id]
        for state in (*own, *states):
            if facts_of(state.signing_cert).subject_key_id == root.signing_key_id:
                return state
        return next(iter(own), None)

    def previous_signer(self) -> ca.CAConsulProviderState | None:
        """Returns the signer if it is from an earlier role or root, so that a handover is pending."""
        if (signer := self.signer()) is None:
            return None
        if self.is_primary:
            return signer if signer.intermediate_cert else None
        root = self.context.store.connect.active_root().value
        return signer if root and not signer.root_in([root]) else None

    def with_previous_signer(self, root: ca.CARoot) -> ca.CARoot:
        """Returns the row of a new root that does not cut a pending handover short."""
        if self.previous_signer() is None:
            return root
        return replace(root, signing_key_id=self.active_root().signing_key_id)

    def first_config(self, cluster_id: str) -> ca.CAConfiguration:
        """Returns the settings of a new CA."""
        given = {k: v for k, v in self.context.config.ca_config.items() if k != "ClusterID"}
        config = {**ca_config.DEFAULTS, **given}
        return ca.CAConfiguration(cluster_id=cluster_id, provider=PROVIDER, config=config)

    # -- initialisation --------------------------------------------------------------------

    async def initialize_primary(self) -> None:
        """Makes sure that there are settings with a cluster ID, and an active root with its key.

        Raises `ProconsulError`. Then this server should not lead.
        """
        async with self.changing:
            config = self.config
            if config is None or not config.cluster_id:
                cluster_id = str(self.context.config.ca_config.get("ClusterID") or uuid.uuid4())
                config = self.first_config(cluster_id)
                await self.set_config(config)
            elif "IntermediateCertTTL" not in (config.config or {}):
                added = {"IntermediateCertTTL": ca_config.DEFAULTS["IntermediateCertTTL"]}
                config = replace(config, config={**(config.config or {}), **added}, modify_index=0)
                await self.set_config(config)
            await ensure_root(self)

    # -- settings and rotation ---------------------------------------------------------------

    async def update_configuration(self, given: ca.CAConfiguration) -> None:
        """Applies new settings, which may require a new root (`ConnectCA.ConfigurationSet`).

        Raises `ProconsulError` with Consul's message. Then nothing has changed.
        """
        async with self.changing:
            old = self.config
            if old is None:
                raise CaError(NO_PROVIDER)
            if given.state and given.state != old.state:
                raise CaError(STATE_READ_ONLY)
            # the ID of the cluster never changes
            config = replace(given, cluster_id=old.cluster_id, state=old.state)
            if config.provider == old.provider and config.config == old.config:
                return
            _known_provider(config.provider)
            try:
                settings = ca_config.parse(config.config)
            except ProconsulError as error:
                raise CaError(f"error configuring provider: {error}") from error
            new = CaProvider(self.context, settings, SigningId(config.cluster_id), self.is_primary)
            if not self.is_primary:
                # a secondary does not use this key, but a primary restored from this state will
                if settings.private_key:
                    await asyncio.to_thread(_check_key, settings.private_key)
                await self.set_config(config)
                log.info("Secondary CA provider config updated")
                self.reconfigured.fire()
                return
            await self._change(config, new, old)

    async def _change(
        self, config: ca.CAConfiguration, new: CaProvider, old: ca.CAConfiguration
    ) -> None:
        await load("proconsul.pki.ca")
        from proconsul.pki.certificates import CertificateError

        is_new = new.state is None
        try:
            try:
                await new.make_root()
                root = await root_row(new.root_pem, config.cluster_id)
            except ProconsulError as error:
                raise CaError(f"error generating CA root certificate: {error}") from error
            if root.id == self.active_root().id:
                await self.set_config(config)
                log.info("CA provider config updated")
                return
            await self._rotate(config, root, self.provider(old), old)
        except (CaError, StateError, CertificateError):
            # These errors mean that the root will not be committed later, so its key can go. (But it may be
            # committed already, since the log writes roots before it checks the settings.)
            if is_new and new.root_pem and not self._in_use(new.root_pem):
                await new.forget()  # noqa: ASYNC120 - if this is cancelled, the error does not matter
            raise
        log.info("CA rotated to new root under provider: provider=%s", config.provider)

    def _in_use(self, root_pem: str) -> bool:
        roots = self.context.store.connect.roots().value
        return any(root.root_cert.strip() == root_pem.strip() for root in roots)

    async def _rotate(
        self,
        config: ca.CAConfiguration,
        root: ca.CARoot,
        before: CaProvider,
        old: ca.CAConfiguration,
    ) -> None:
        if before.config.disable_cross_signing:
            if not config.force_without_cross_signing:
                raise CaError(NO_CROSS_SIGNING)
            log.warning(
                "current CA doesn't support cross signing but CA reconfiguration forced anyway "
                "with ForceWithoutCrossSigning"
            )
        else:
            crossed = await before.cross_sign(root.root_cert)
            root = replace(root, intermediate_certs=[crossed])
        root = self.with_previous_signer(root)
        rows = [*self.rotated_out(but=root.id), root]  # it may have been active before
        _refuse_surplus(rows)
        await self.set_roots(rows, replace(config, modify_index=old.modify_index))
        await before.forget()

    def rotated_out(self, but: str) -> list[ca.CARoot]:
        """Returns all roots as inactive ones, except for the root with the ID `but`."""
        now = raw_time(self.context.unix_ns())
        return [
            replace(root, active=False, raw_rotated_out_at=now) if root.active else root
            for root in self.context.store.connect.roots().value
            if root.id != but
        ]

    # -- writing ---------------------------------------------------------------------------

    async def set_config(self, config: ca.CAConfiguration) -> None:
        request = ca.CARequest(
            op=ca.CA_SET_CONFIG, datacenter=self.context.datacenter, config=config
        )
        if await self.context.apply(MessageType.CONNECT_CA, request) is False:
            raise CaError("could not set the CA configuration: it changed meanwhile, try again")

    async def set_roots(
        self, rows: list[ca.CARoot], config: ca.CAConfiguration | None = None
    ) -> None:
        """Replaces the roots and, if given, the settings. One root must be active."""
        request = ca.CARequest(
            op=ca.CA_SET_ROOTS if config is None else ca.CA_SET_ROOTS_AND_CONFIG,
            datacenter=self.context.datacenter,
            index=self.context.store.connect.roots_index,
            roots=rows,
            config=config,
        )
        if await self.context.apply(MessageType.CONNECT_CA, request) is False:
            raise CaError("could not atomically update roots and config")

    # -- pruning ---------------------------------------------------------------------------

    async def prune_forever(self) -> None:
        """Removes unused roots, once an hour."""
        while True:
            await asyncio.sleep(PRUNE_S)
            try:
                await self.prune()
            except (ProconsulError, TimeoutError) as error:
                log.error("error pruning CA roots: %s", error)

    async def prune(self) -> None:
        """Removes roots that were replaced so long ago that no valid leaf certificate needs them."""
        async with self.changing:
            config = self.config
            if config is None:
                return
            limit = 2 * ca_config.parse_lenient(config.config).leaf_ttl_ns
            roots, now = self.context.store.connect.roots().value, self.context.unix_ns()
            in_use = signer.root_in(roots) if (signer := self.signer()) else None
            kept = [root for root in roots if root is in_use or not _outlived(root, now - limit)]
            if len(kept) == len(roots):
                return
            for root in roots:
                if root not in kept:
                    log.info("pruning old unused root CA: id=%s", root.id)
            await self.set_roots(kept)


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


def _outlived(root: ca.CARoot, before_ns: int) -> bool:
    return not root.active and 0 < root.rotated_out_ns < before_ns


def _check_key(pem: str) -> None:
    from proconsul.pki.certificates import CertificateError, load_key

    try:
        load_key(pem)
    except CertificateError as error:
        raise CaError(
            f"error generating CA root certificate: error generating CA: {error}"
        ) from error


def _known_provider(name: str) -> None:
    if name in {"vault", "aws-pca"}:
        raise CaError(f'could not initialize provider: CA provider "{name}" is not supported yet')
    if name != PROVIDER:
        raise CaError(f'could not initialize provider: unknown CA provider "{name}"')
