"""The certificate authority of the mesh: its creation, its roots, and the key that signs.

This follows `CAManager` in agent/consul/leader_connect_ca.go, and agent/consul/server_connect.go. The primary
creates the root. For the intermediate of another datacenter see `secondary`.
"""

import asyncio
import logging
import uuid
from collections.abc import Container
from copy import replace

from proconsul.domain.base import raw_time
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import config as ca_config
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.domain.mesh.ca.vault_config import VAULT, parse_vault
from proconsul.mesh.ca.limits import SigningLimits
from proconsul.mesh.ca.primary import ensure_root
from proconsul.mesh.ca.provider import (
    NO_PROVIDER,
    PROVIDER,
    CaError,
    CaProvider,
    UninitializedCaError,
    cross_signed,
)
from proconsul.mesh.ca.rotation import reconfigure
from proconsul.mesh.ca.vault_keys import VaultKeys
from proconsul.mesh.ca.vault_provider import VaultProvider
from proconsul.pki.certificates import facts_of
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.timers.expiry import PLAUSIBLE_FROM_NS, ExpiryClock
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

PRUNE_S = 3600.0
NO_ROOT = "internal error: CA root is nil"


class CertificateAuthority:
    """The CA of the server's datacenter. Only the leader uses it."""

    def __init__(self, context: ServerContext) -> None:
        self.context = context
        self.limits = SigningLimits()
        self.vault_keys = VaultKeys(context)
        self.changing = asyncio.Lock()
        """Held while settings, roots or the state of the provider change."""
        self.reconfigured = Signal()
        """Fires in a secondary when it may need another intermediate."""

    # -- current state ---------------------------------------------------------------------

    @property
    def is_primary(self) -> bool:
        return self.context.config.identity.is_primary

    @property
    def has_own_root(self) -> bool:
        """True in the primary and in a branch. Other datacenters sign with an intermediate."""
        return self.is_primary or self.context.is_branch

    @property
    def config(self) -> ca.CAConfiguration | None:
        """The current settings; None before there are any."""
        return self.context.store.connect.config().value

    def provider(self, config: ca.CAConfiguration | None = None) -> CaProvider:
        """Returns the provider for `config` or, without it, for the current settings. Raises `CaError`."""
        config = config or self.config
        if config is None:
            raise UninitializedCaError(NO_PROVIDER)
        settings = ca_config.parse_lenient(config.config)
        trust = SigningId(config.cluster_id)
        common = (self.context, settings, trust, self.has_own_root, self.vault_keys)
        if config.provider != VAULT:
            return CaProvider(*common)
        root = self.context.store.connect.active_root().value or ca.CARoot()
        return VaultProvider(*common, parse_vault(config.config), root.root_cert)

    def vault_provider(self) -> VaultProvider | None:
        """Returns the current provider if it is Vault."""
        provider = self.provider() if self.config else None
        return provider if isinstance(provider, VaultProvider) else None

    def active_root(self) -> ca.CARoot:
        """Returns the active root. Raises `CaError` if there is none yet."""
        root = self.context.store.connect.active_root().value
        if root is None:
            raise UninitializedCaError(NO_ROOT)
        return root

    def signer(self) -> ca.CAConsulProviderState | None:
        """Returns the state whose key signs leaves. The active root's `SigningKeyID` selects it."""
        connect = self.context.store.connect
        states = connect.signing_states()
        root = connect.active_root().value
        if root is None or len(states) < 2:
            return next(iter(states), None)
        own = [state for state in states if state.id == self.provider().id]
        for state in (*own, *states):
            if facts_of(state.signing_cert).subject_key_id == root.signing_key_id:
                return state
        return next(iter(own), None)

    def previous_signer(self) -> ca.CAConsulProviderState | None:
        """Returns the signer if it is from an earlier role or root, so that a handover is pending."""
        if (signer := self.signer()) is None:
            return None
        if signer.is_retired:
            return signer
        if self.has_own_root and (signer.is_delegated or not signer.in_vault):
            return signer if signer.is_delegated else None
        root = self.context.store.connect.active_root().value
        return signer if root and not signer.root_in([root]) else None

    def with_previous_signer(self, root: ca.CARoot) -> ca.CARoot:
        """Returns the row of a new root that does not cut a pending handover short."""
        if self.previous_signer() is None:
            return root
        return replace(root, signing_key_id=self.active_root().signing_key_id)

    def first_config(self, cluster_id: str) -> ca.CAConfiguration:
        """Returns the settings of a new CA."""
        given = {k: v for k, v in self.context.config.connect.ca_config.items() if k != "ClusterID"}
        config = {**ca_config.DEFAULTS, **given}
        provider = self.context.config.connect.ca_provider or PROVIDER
        return ca.CAConfiguration(cluster_id=cluster_id, provider=provider, config=config)

    # -- initialisation --------------------------------------------------------------------

    async def initialize_primary(self) -> None:
        """Makes sure that there are settings with a cluster ID, and an active root with its key.

        Raises `ProconsulError`.
        """
        async with self.changing:
            config = self.config
            if config is None or not config.cluster_id:
                cluster_id = str(
                    self.context.config.connect.ca_config.get("ClusterID") or uuid.uuid4()
                )
                config = self.first_config(cluster_id)
                await self.set_config(config)
            elif "IntermediateCertTTL" not in (config.config or {}):
                added = {"IntermediateCertTTL": ca_config.DEFAULTS["IntermediateCertTTL"]}
                config = replace(config, config={**(config.config or {}), **added}, modify_index=0)
                await self.set_config(config)
            await ensure_root(self)

    async def adopt_trust_domain(self, cluster_id: str) -> None:
        """Makes sure that there are settings with the primary's cluster ID. The caller holds `changing`."""
        if self.config is None or self.config.cluster_id != cluster_id:
            config = self.config or self.first_config(cluster_id)
            await self.set_config(replace(config, cluster_id=cluster_id, modify_index=0))
            log.info("adopted the primary datacenter's trust domain %s.consul", cluster_id)

    # -- settings and rotation ---------------------------------------------------------------

    async def update_configuration(self, given: ca.CAConfiguration) -> None:
        """Applies new settings, which may require a new root (`ConnectCA.ConfigurationSet`).

        Raises `ProconsulError` with Consul's message. Then nothing has changed.
        """
        async with self.changing:
            await reconfigure(self, given)

    async def activate(
        self,
        provider: CaProvider,
        config: ca.CAConfiguration | None = None,
        *,
        is_trusted: bool = False,
    ) -> None:
        """Makes the root of a primary's provider the active one, and its key the signer.

        A signer under another root stays until the proxies are known to trust this one (`is_trusted`).
        """
        row = await provider.active_row()
        signer = self.signer()
        active = self.context.store.connect.active_root().value
        if active and active.id == row.id:
            chain = [*cross_signed(active), *(row.intermediate_certs or ())] or None
            row = replace(
                active,
                root_cert=row.root_cert,
                signing_key_id=row.signing_key_id,
                intermediate_certs=chain,
            )
        if signer and not signer.root_in([row]) and not is_trusted:
            row = self.with_previous_signer(row)
        if row != active or config:
            await self.set_roots([*self.rotated_out(but=row.id), row], config)
            log.info("updated the active CA root: root=%s", row.id)
        if self.previous_signer() is None:
            await provider.forget_previous()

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
        clock = ExpiryClock(self.context.unix_ns)
        while True:
            await asyncio.sleep(PRUNE_S)
            try:
                await self.prune(clock)
            except (ProconsulError, TimeoutError) as error:
                log.error("error pruning CA roots: %s", error)

    async def prune(self, clock: ExpiryClock, unused_ids: Container[str] = ()) -> None:
        """Removes expired chains, and inactive roots that are unused or older than every valid leaf."""
        async with self.changing:
            config = self.config
            if config is None:
                return
            limit = 2 * ca_config.parse_lenient(config.config).leaf_ttl_ns
            roots = self.context.store.connect.roots().value
            now_ns = clock.read()
            dated = [_with_plausible_rotation(root, now_ns) for root in roots]
            in_use = signer.root_in(dated) if (signer := self.signer()) else None
            own = signer.intermediate_cert if signer else ""
            rows = []
            for root in dated:
                began_ns = root.rotated_out_ns
                is_old = began_ns > 0 and clock.has_ended(began_ns + limit, limit)
                if root.active or root is in_use or not (root.id in unused_ids or is_old):
                    rows.append(_without_expired(root, own, clock))
                else:
                    log.info("pruning old unused root CA: id=%s", root.id)
            if rows != roots:
                await self.set_roots(rows)


def _with_plausible_rotation(root: ca.CARoot, now_ns: int) -> ca.CARoot:
    """Restarts the grace period of a root that was replaced while the clock was ahead, or not set."""
    is_wrong = root.rotated_out_ns > now_ns or 0 < root.rotated_out_ns < PLAUSIBLE_FROM_NS
    if is_wrong and now_ns >= PLAUSIBLE_FROM_NS:
        return replace(root, raw_rotated_out_at=raw_time(now_ns))
    return root


def _without_expired(root: ca.CARoot, signing_pem: str, clock: ExpiryClock) -> ca.CARoot:
    """Returns the row without expired intermediates, which every leaf's chain would carry along."""
    if not root.intermediate_certs:
        return root
    valid = []
    for pem in root.intermediate_certs:
        begins_ns, ends_ns = (int(time_s) * 10**9 for time_s in facts_of(pem).validity)
        if pem.strip() == signing_pem.strip() or not clock.has_ended(ends_ns, ends_ns - begins_ns):
            valid.append(pem)
    return replace(root, intermediate_certs=valid or None)
