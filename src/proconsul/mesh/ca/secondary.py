"""The CA of a secondary datacenter: the primary's roots, and an intermediate that the primary signs.

This follows the half of agent/consul/leader_connect_ca.go for secondaries. The intermediate is in the
provider's state and in `IntermediateCerts` of the active root, whose `SigningKeyID` names its key. A server
of Consul that takes leadership over looks for it there.
"""

import asyncio
import logging
import time
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import raw_time
from proconsul.domain.error_decoder import wrap_error
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import FEDERATION_ANCHORS
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.provider import CaError, CaProvider, UninitializedCaError, cross_signed
from proconsul.mesh.ca.renewal import LOOK_S
from proconsul.mesh.ca.vault_client import VaultError
from proconsul.pki.ca import holder_of
from proconsul.pki.certificates import facts_of
from proconsul.rpc import methods
from proconsul.server.replication.replicator import RateLimits, Replicator, RoundProgress
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

RATE_LIMITS = RateLimits(rounds_per_s=1.0, rounds_burst=10)


class SecondaryCa:
    """The loops of the leader in a secondary."""

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        self._context = authority.context
        self._seen: ca.IndexedCARoots | None = None
        self._renewed_as = ""
        """The holder at the last renewal. It ends the attempts if the primary sees another name."""
        source = self._context.primary.source()
        metrics = self._context.metrics
        self.replicator = Replicator(
            name="ca_root",
            replica=self,
            source=source,
            metrics=metrics,
            wall=time.time,
            limits=RATE_LIMITS,
        )

    @property
    def _primary(self) -> str:
        return self._context.config.identity.primary_datacenter

    async def follow(self) -> None:
        """Follows the primary's roots, until cancelled."""
        self._seen = None
        if self._context.store.metadata.get(FEDERATION_ANCHORS).value:  # The state is a branch's.
            await self._context.put_record(FEDERATION_ANCHORS, None)
        await self.replicator.run()

    async def fetch(self, min_index: int, _token: str) -> tuple[int, ca.IndexedCARoots]:
        """Returns the primary's index and roots, which everybody may read."""
        response = await self._context.primary.read(
            methods.CONNECT_CA_ROOTS, DCSpecificRequest(min_query_index=min_index)
        )
        if not response.trust_domain or not response.roots:
            raise CaError(f"primary datacenter {self._primary} has no CA roots yet")
        return max(response.index, 1), response

    async def commit(
        self, rows: ca.IndexedCARoots, _last_index: int, _progress: RoundProgress
    ) -> None:
        """Adopts roots that come from the known primary."""
        self._seen = rows
        await self.adopt(rows)

    async def finish_handover(self, root_id: str) -> None:
        """Gets an intermediate under this root, which the proxies trust by now. Raises `ProconsulError`."""
        if self._seen is None:
            return
        status = self.replicator.status
        try:
            await self.adopt(self._seen, distributed=root_id)
        except CaError as error:
            status.last_error = str(error)  # for `federation status`
            raise
        if not status.failures_in_a_row:
            status.last_error = ""

    async def renew(self) -> float:
        """Renews the intermediate if necessary. Returns the seconds until the next check."""
        authority = self._authority
        if self._seen is not None:
            await self.adopt(self._seen)  # new settings may want another intermediate
        if authority.config is None:
            return LOOK_S
        async with authority.changing:
            provider = authority.provider()
            if not provider.signing_pem or authority.previous_signer():
                return LOOK_S
            left_s = await provider.renewal_due_s()
            has_key = await provider.has_key()
            if left_s > 0 and has_key and not self._needs_new_holder(provider):
                return min(left_s, LOOK_S)
            root = authority.active_root()
            signed = await provider.new_intermediate(root.root_cert, self._sign)
            new = facts_of(signed.intermediate_cert)
            held = facts_of(provider.signing_pem)
            if has_key and not new.validity.may_replace(held.validity, provider.now().timestamp()):
                if signed.in_vault:
                    provider.vault_keys.retired.append(signed.private_key)
                raise CaError(
                    f"the intermediate from {self._primary} is not valid here: compare the clocks"
                )
            await self._keep(provider, root, signed, None)
            self._renewed_as = self._holder
        log.info("received new intermediate certificate from primary datacenter")
        return 0.0

    @property
    def _holder(self) -> str:
        return self._context.membership.roles.holder(self._context.datacenter)

    def _needs_new_holder(self, provider: CaProvider) -> bool:
        """Returns True if the intermediate does not name this incarnation, but a new one would."""
        named = holder_of(provider.signing_pem)
        if self._holder in (named, self._renewed_as):
            return False
        return bool(named) or self._context.replicas.primary_has(Capability.BRANCHES)

    async def follow_incarnation(self) -> None:
        """Triggers a renewal when this datacenter is admitted again, since others refuse its intermediate."""
        membership = self._context.membership
        while True:
            holder = self._holder
            await membership.next_change(membership.current)
            if holder != self._holder:
                self._authority.reconfigured.fire()

    # -- adopting --------------------------------------------------------------------------

    async def adopt(self, response: ca.IndexedCARoots, distributed: str = "") -> None:
        """Adopts the primary's roots, and gets an intermediate signed if a new one is needed.

        A root that proxies cannot verify yet is only published, unless its ID is `distributed`.
        If the primary refuses to sign, the roots are adopted all the same. Raises `ProconsulError`.
        """
        authority = self._authority
        async with authority.changing:
            response = self._seen or response  # a newer one may have come while we waited
            active = _active(response)
            cluster_id = response.trust_domain.split(".")[0]
            signer = authority.signer()
            if signer is None or authority.config is None:
                await authority.adopt_trust_domain(cluster_id)
            provider = replace(authority.provider(), trust=SigningId(cluster_id))
            known = authority.context.store.connect.active_root().value
            if not self._needs_intermediate(provider, active, known):
                await authority.adopt_trust_domain(cluster_id)
                await self._trust(response, None, None)
                await provider.forget_previous()
                return
            if (
                signer
                and known
                and active.id != distributed
                and not await asyncio.to_thread(_chains_to, active, signer)
            ):
                await self._trust(response, active, known)
                return
            try:
                signed = await provider.new_intermediate(active.root_cert, self._sign)
            except (ProconsulError, TimeoutError) as error:
                await self._trust(response, active, known)  # noqa: ASYNC120 - cancellation may replace it
                if isinstance(error, VaultError):
                    raise
                failure = "Primary datacenter refused to sign our intermediate CA certificate"
                raise wrap_error(failure, error, CaError) from error
            await authority.adopt_trust_domain(cluster_id)
            await self._keep(provider, active, signed, response)
            await provider.forget_previous()
        self._authority.reconfigured.fire()
        log.info("received new intermediate certificate from primary datacenter")

    @staticmethod
    def _needs_intermediate(
        provider: CaProvider, active: ca.CARoot, known: ca.CARoot | None
    ) -> bool:
        own = provider.signing_pem.strip()
        if not own or known is None or known.id != active.id:
            return True
        if provider.root_pem.strip() != active.root_cert.strip():
            return True
        if not provider.config.skip_validate and provider.has_other_key_type():
            return True
        return own not in {pem.strip() for pem in known.intermediate_certs or ()}

    async def _sign(self, request: str) -> str:
        token = self._context.config.replication_token()
        return await self._context.call_datacenter(
            methods.CONNECT_CA_SIGN_INTERMEDIATE,
            self._primary,
            ca.CASignRequest(
                datacenter=self._primary,
                csr=request,
                token=token,
                requester=ca.Requester(self._context.datacenter),
            ),
        )

    async def _keep(
        self,
        provider: CaProvider,
        root: ca.CARoot,
        signed: ca.CAConsulProviderState,
        response: ca.IndexedCARoots | None,
    ) -> None:
        """Signs with this intermediate from now on."""
        before = provider.signing_pem.strip()
        await provider.save(signed)
        others = [pem for pem in root.intermediate_certs or () if pem.strip() != before]
        row = replace(
            root,
            intermediate_certs=[*others, signed.intermediate_cert],
            signing_key_id=facts_of(signed.intermediate_cert).subject_key_id,
            active=True,
        )
        rows = [*self._authority.rotated_out(but=root.id), *self._retired(response), row]
        await self._write(rows)

    async def _trust(
        self, response: ca.IndexedCARoots, active: ca.CARoot | None, known: ca.CARoot | None
    ) -> None:
        """Stores the roots that the primary trusts. `active`, if given, becomes the active one."""
        authority = self._authority
        retired = self._retired(response)
        if active is None or (known is not None and known.id == active.id):
            if not retired:
                return
            rows = [*authority.context.store.connect.roots().value, *retired]
        else:
            # keeps the signing key, or agents would take their certificates for outdated
            signer = known.signing_key_id if known is not None else active.signing_key_id
            row = replace(active, signing_key_id=signer)
            rows = [*authority.rotated_out(but=active.id), *retired, row]
        await self._write(rows)

    def _retired(self, response: ca.IndexedCARoots | None) -> list[ca.CARoot]:
        """Returns inactive roots that the primary still trusts and this datacenter does not have yet."""
        connect = self._authority.context.store.connect
        now = self._authority.context.unix_ns()
        known = {root.id for root in connect.roots().value}
        roots = response.roots or () if response is not None else ()
        return [
            # This datacenter has never signed under them, and `anchors.signers_under` relies on that.
            replace(root, raw_rotated_out_at=raw_time(now), signing_key_id="")
            for root in roots
            if not root.active and root.id not in known
        ]

    async def _write(self, rows: list[ca.CARoot]) -> None:
        authority = self._authority
        config = authority.config
        if config is None:
            raise UninitializedCaError("local CA not initialized yet")
        await authority.set_roots(rows, config)
        log.info("updated root certificates from primary datacenter")


def _active(response: ca.IndexedCARoots) -> ca.CARoot:
    for root in response.roots or ():
        if root.active and root.id == response.active_root_id:
            return replace(root, intermediate_certs=cross_signed(root) or None)
    raise CaError("primary datacenter does not have an active root CA for Connect")


def _chains_to(root: ca.CARoot, signer: ca.CAConsulProviderState) -> bool:
    """True if leaves under `root` verify for a proxy that trusts only the root of `signer`."""
    issuers = {facts_of(pem).authority_key_id for pem in root.intermediate_certs or ()}
    return bool(signer.root_in([root])) or facts_of(signer.root_cert).subject_key_id in issuers
