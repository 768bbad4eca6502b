"""Creates, renews and deletes peerings on the leader (`agent/rpc/peering/service.go`).

Unlike in Consul, a request that fails leaves the peering as it was, and a terminated peering starts anew.
"""

import asyncio
import uuid
from contextlib import suppress
from copy import replace

from msgspec.structs import astuple

from proconsul.domain.base import raw_time
from proconsul.domain.catalog.types import Locality
from proconsul.domain.catalog.validate import check_node_meta
from proconsul.domain.errors import (
    CaNotReadyError,
    DomainError,
    PeeringDisabledError,
    PeeringTokenRefusedError,
)
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.stream_names import server_name
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering import token as t
from proconsul.domain.peering import types as p
from proconsul.peering.addresses import advertised_addresses, through_gateways
from proconsul.peering.status.report import listed
from proconsul.peering.tracker import PeerError, StreamFault, StreamTracker
from proconsul.pki.certificates import CertificateError, load_certificate
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.reads import refuse
from proconsul.util.goquote import go_quote as quote
lazy from proconsul.peering.dialer import exchange_secret

CHANGES_MAX = 32
"""How many peerings can be changed concurrently. The changes of one peering are serialized."""
REMOVAL_S = 5.0
"""How long a request waits for a deleted peering with the same name to disappear."""
REPLACEMENT_S = 120.0
"""How long it waits if it has already used a token, since a failure would waste that token."""

_REMEDIES = {
    StreamFault.NO_LOCAL_GATEWAY: "start a mesh gateway in this datacenter",
    StreamFault.UNTRUSTED: "ask the peer for a new token, which has its present CA",
}


def require_enabled(context: ServerContext) -> None:
    if not context.config.peering.enabled:
        raise PeeringDisabledError


class Management:
    """The endpoints that change peerings. Each needs `peering:write`."""

    def __init__(self, context: ServerContext, tracker: StreamTracker) -> None:
        self._context = context
        self._store = context.store
        self._tracker = tracker
        self._changes = FairSemaphore(CHANGES_MAX, of_client=1)

    async def generate_token(
        self, request: pr.GenerateTokenRequest, call: Call
    ) -> pr.GenerateTokenResponse:
        """Returns a token, which revokes the earlier one. An established stream continues."""
        self._admit(request, call)
        token = self._new_token(request.server_external_addresses or [])
        async with self._changes.slot(request.peer_name):
            known = await self._live_peering(request.peer_name, is_dialer=False)
            peering = known or p.Peering(str(uuid.uuid4()), request.peer_name)
            secrets = p.SecretsRequest(peering.id, generate=p.Secret(token.establishment_secret))
            await self._write(
                replace(peering, meta=request.meta or peering.meta, state=""), secrets
            )
        return pr.GenerateTokenResponse(t.encode_token(replace(token, peer_id=peering.id)))

    async def establish(self, request: pr.EstablishRequest, call: Call) -> None:
        """Trades the token for the secret of the stream, which the leader then opens."""
        self._admit(request, call)
        token = t.decode_token(request.peering_token)
        self._check_issuer(token, request.peer_name)
        await self._establish(request, token)

    async def delete(self, request: pr.DeleteRequest, call: Call) -> None:
        """Ends the peer's access. A leader routine then removes the imported data and the row."""
        require_enabled(self._context)
        call.authorizer.require("peering:write")
        async with self._changes.slot(request.name.lower()):
            if peering := self._store.peerings.get(request.name).value:
                await self._mark_deleted(peering)

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint(methods.PEERING_GENERATE_TOKEN, Cost.WRITE, self.generate_token),
            Endpoint(methods.PEERING_ESTABLISH, Cost.WRITE, self.establish),
            Endpoint(methods.PEERING_DELETE, Cost.WRITE, self.delete),
        ]

    def _admit(self, request: pr.GenerateTokenRequest | pr.EstablishRequest, call: Call) -> None:
        require_enabled(self._context)
        refuse(t.name_problem(request.peer_name))
        if problem := check_node_meta(request.meta):
            raise DomainError(f"meta tags failed validation: {problem}")
        call.authorizer.require("peering:write")

    def _identity(self) -> tuple[str, list[str]]:
        """Returns our trust domain and our roots."""
        if not self._context.config.connect.enabled:
            raise DomainError(
                "connect.enabled must be set to true in the server's configuration for cluster peering"
            )
        trust_domain = self._store.connect.trust_domain
        roots = self._store.connect.roots().value
        if not (roots and trust_domain):
            raise CaNotReadyError("CA has not finished initializing")
        pems = [root.root_cert.removesuffix("\n") + "\n" for root in roots]
        return trust_domain, pems

    def _new_token(self, external: list[str]) -> t.PeeringToken:
        """Returns a token that lacks only the ID of its peering."""
        context = self._context
        refuse(t.addresses_problem(external))
        trust_domain, roots = self._identity()
        if not context.config.peering_port:
            raise DomainError(
                "TLS for gRPC must be enabled when generating peering tokens: "
                "set ports.grpc_tls on all servers"
            )
        addresses = advertised_addresses(self._store).value[: t.ADDRESSES_MAX - len(external)]
        if not (addresses or external):
            raise DomainError(
                "servers are configured to PeerThroughMeshGateways, but no mesh gateway instances are "
                "registered"
                if through_gateways(self._store).value
                else "no server is in the catalog with its ports.grpc_tls yet: try again"
            )
        place = Locality(**context.config.locality)
        return t.PeeringToken(
            roots=roots,
            manual_server_addresses=external or None,
            server_addresses=addresses or None,
            server_name=server_name(context.datacenter, trust_domain),
            establishment_secret=str(uuid.uuid4()),
            remote=t.TokenRemote("", context.datacenter, None if place == Locality() else place),
        )

    def _check_issuer(self, token: t.PeeringToken, name: str) -> None:
        """Refuses a token whose server name is ours or another peer's. Our gateways route by that name."""
        try:
            for root in token.roots or ():
                load_certificate(root)
        except CertificateError as error:
            raise DomainError(f"peering token invalid CA: {error}") from None
        (own_domain, own_roots) = self._identity()
        roots = _normalized(token.roots)
        is_ours = token.server_name == server_name(self._context.datacenter, own_domain)
        # The domain alone does not show a federation: Consul's test servers all have one cluster ID.
        if is_ours or (token.trust_domain == own_domain and roots & _normalized(own_roots)):
            raise DomainError(
                f"cannot create a peering within the same cluster {quote(token.server_name)}. The "
                "datacenters of a federation call each other without one: name the datacenter in the "
                "upstream, or use a token from another cluster"
            )
        for other in self._store.peerings.all().value:
            is_rival = other.peer_server_name == token.server_name and other.name != name
            if is_rival and not other.has_ended and not roots <= _normalized(other.peer_ca_pems):
                raise DomainError(
                    f"peering token has the server name of the peer {quote(other.name)}, but another CA: "
                    "if it is the same cluster, establish that peering again or delete it"
                )

    async def _establish(self, request: pr.EstablishRequest, token: t.PeeringToken) -> None:
        await load("proconsul.peering.dialer")
        async with self._changes.slot(request.peer_name):
            known = await self._live_peering(request.peer_name, is_dialer=True)
            peering = self._dialer_row(request, token, known)
            self._context.replicas.check_command(
                MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering)
            )
            by_gateways = through_gateways(self._store).value
            needs_route = by_gateways and (known is None or _with_route(known, peering) != known)
            if needs_route:
                # Our gateways learn the route from the row. An existing row keeps its roots meanwhile,
                # so that the stream cannot send its secret to the token's author.
                await self._write(replace(_with_route(known or peering, peering), state=""))
            try:
                secret = await exchange_secret(self._context, peering, token.establishment_secret)
            except PeerError as error:
                if needs_route:
                    await self._undo(peering, known)  # noqa: ASYNC120 - only a stopping server cancels it
                raise _explained(error, peering, by_gateways=by_gateways) from None
            if known and known.peer_server_name != peering.peer_server_name:
                # The name passes to another cluster, so the former one's roots and services must go.
                await self._remove(known, REPLACEMENT_S)
                peering = replace(peering, id=str(uuid.uuid4()))
            await self._write(peering, p.SecretsRequest(peering.id, dial=p.Secret(secret)))

    def _dialer_row(
        self, request: pr.EstablishRequest, token: t.PeeringToken, known: p.Peering | None
    ) -> p.Peering:
        addresses = token.server_addresses
        remote = token.remote
        if known and known.peer_id == token.peer_id and self._tracker.status(known.id).is_connected:
            addresses = known.peer_server_addresses or addresses  # the stream has later ones
        place = p.RemoteLocality(*astuple(remote.locality)) if remote.locality else None
        return p.Peering(
            id=known.id if known else str(uuid.uuid4()),
            name=request.peer_name,
            meta=request.meta,
            state=p.ESTABLISHING,
            peer_id=token.peer_id,
            peer_ca_pems=token.roots,
            peer_server_name=token.server_name,
            peer_server_addresses=addresses,
            manual_server_addresses=token.manual_server_addresses,
            remote=p.RemoteInfo(remote.partition, remote.datacenter, place),
        )

    async def _undo(self, attempt: p.Peering, known: p.Peering | None) -> None:
        current = self._store.peerings.with_id(attempt.id).value
        if current and known:
            await self._write(replace(_with_route(current, known), state=""))
        elif current:
            await self._remove(current)

    async def _live_peering(self, name: str, *, is_dialer: bool) -> p.Peering | None:
        """Returns the peering to renew, or None for a new one. Removes one that has ended.

        Reviving its row would also revive the trust in the former peer's roots.
        """
        peering = self._store.peerings.get(name).value
        if peering and peering.has_ended:
            await self._remove(peering)
            peering = self._store.peerings.get(name).value
        refusal = f"cannot create peering with name: {quote(name)}; "
        if peering and peering.has_ended:
            raise DomainError(refusal + "the previous one is still being deleted, try again later")
        if peering and not peering.is_live:
            raise DomainError(refusal + "the present one has an unknown state, delete it first")
        if peering and peering.is_dialer != is_dialer:
            raise DomainError(
                refusal + "there is an existing peering expecting to be dialed"
                if is_dialer
                else refusal + "there is already an established peering"
            )
        return peering

    async def _remove(self, peering: p.Peering, timeout_s: float = REMOVAL_S) -> None:
        """Deletes a peering, and waits for its row to disappear. It may still exist after the timeout."""
        await self._mark_deleted(peering)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while (found := self._store.peerings.get(peering.name)).value:
                    await next_change([found.watch])

    async def _mark_deleted(self, peering: p.Peering) -> None:
        if peering.state != p.DELETING:
            tombstone = p.Peering(
                peering.id,
                peering.name,
                raw_deleted_at=raw_time(self._context.unix_ns()),
                state=p.DELETING,
                peer_server_addresses=peering.peer_server_addresses,
                manual_server_addresses=peering.manual_server_addresses,
            )
            await self._write(tombstone)

    async def _write(self, peering: p.Peering, secrets: p.SecretsRequest | None = None) -> None:
        request = p.PeeringWriteRequest(peering, secrets)
        await self._context.apply(MessageType.PEERING_WRITE, request)


def _normalized(roots: list[str] | None) -> set[str]:
    return {root.strip() for root in roots or ()}


def _with_route(peering: p.Peering, source: p.Peering) -> p.Peering:
    return replace(
        peering,
        peer_server_name=source.peer_server_name,
        peer_server_addresses=source.peer_server_addresses,
        manual_server_addresses=source.manual_server_addresses,
    )


def _explained(error: PeerError, peering: p.Peering, *, by_gateways: bool) -> DomainError:
    """The peer's message is quoted, so that callers cannot take it for an error of ours."""
    if error.cause in {StreamFault.TOKEN_REFUSED, StreamFault.UNKNOWN_PEERING}:
        return PeeringTokenRefusedError(
            "invalid peering establishment secret: the token was used already, a later one has "
            "replaced it, or the peer has deleted its peering"
        )
    remedy = _REMEDIES.get(error.cause, "try again, or look at the peer's servers")
    if error.cause is StreamFault.UNREACHABLE:
        remedy = (
            f"check that our {'mesh gateways' if by_gateways else 'servers'} reach the addresses in"
            f" the token ({listed([quote(address) for address in peering.addresses])}). If only"
            " gateways may connect, repeat both `peering` commands with -through-gateways (in"
            " Consul, set PeerThroughMeshGateways first)."
            " The peer's gateways must reach port 8503 of its servers"
        )
    return DomainError(f"failed to exchange peering secret: {quote(str(error))}: {remedy}")
