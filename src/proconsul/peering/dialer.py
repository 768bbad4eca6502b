"""The side of a peering that has used the token, and connects to the other (`leader_peering.go`).

A follower of the acceptor names its leader's address. Like Consul we ignore it, because it has the RPC port,
and a hostile peer could name any host. We try the known addresses in turn. Importing this loads protobuf.
"""

import asyncio
import itertools
import ssl
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.mesh.ca.spiffe import is_server_uri
from proconsul.domain.peering.types import Peering
from proconsul.net import tcp, tls_errors, trust
from proconsul.net.stream import StreamError
from proconsul.net.tls import client_handshake
from proconsul.peering import protocol
from proconsul.peering.addresses import through_gateways
from proconsul.peering.session import PeeringSession
from proconsul.peering.tracker import PeerError, StreamFault
from proconsul.proto import peering_pb2
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.grpc.call import REQUEST_BYTES_MAX
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.runtime.backoff import Backoff
from proconsul.server.context import ServerContext
from proconsul.util.address import Address, host_port, parse_host_port
from proconsul.util.errors import ConfigError, ProconsulError

if TYPE_CHECKING:
    from proconsul.peering.streams import PeeringStreams


CONNECT_S = 2.0
HANDSHAKE_S = 5.0
OPEN_S = 10.0
EXCHANGE_S = 7.5
"""The time for all attempts. A local gateway needs a moment to learn its route to a new peer."""
RETRY_S_MIN = 0.1
RETRY_S_MAX = 3.0
FOLLOWERS_MAX = 4
"""The immediate retries through a gateway or a load balancer that has connected us to a follower."""
DIRECT_EVERY = 4
"""With local gateways, every fourth round also dials the peer directly. That usually times out."""
_BY_RELEVANCE = (StreamFault.UNREACHABLE, StreamFault.NO_LEADER, StreamFault.UNTRUSTED)
"""In ascending order. All other causes rank higher, and a round reports its most relevant failure."""


class _Route(NamedTuple):
    address: str
    source: Address | None = None


async def exchange_secret(
    context: ServerContext, peering: Peering, establishment_secret: str
) -> str:
    """Trades the token's secret for that of the stream, within `EXCHANGE_S`. Raises `PeerError`."""
    request = pb.ExchangeRequest(
        peering_id=peering.peer_id, establishment_secret=establishment_secret
    )

    async def exchange(client: GrpcClient) -> str:
        with client.call(protocol.EXCHANGE_SECRET) as call:
            data = await call.unary(request.SerializeToString(), REQUEST_BYTES_MAX)
        if not is_uuid(secret := protocol.decode(pb.ExchangeResponse, data).stream_secret):
            raise PeerError(StreamFault.PROTOCOL, "the peer's secret is not a UUID")
        return secret

    backoff = Backoff(RETRY_S_MIN, 0.5)
    failure = PeerError(StreamFault.UNREACHABLE, "no response")
    with suppress(TimeoutError):
        async with asyncio.timeout(EXCHANGE_S):
            for round_ in itertools.count():
                try:
                    return await _first_success(context, peering, round_, exchange)
                except PeerError as error:
                    failure = error
                if failure.cause is StreamFault.SECRET_REFUSED:
                    raise PeerError(
                        StreamFault.TOKEN_REFUSED, "invalid peering establishment secret"
                    )
                await backoff.wait()
    raise failure


async def keep_stream(streams: PeeringStreams, peering_id: str, secret: str) -> None:
    """Reopens the stream whenever it ends, until the peering has ended or has another secret."""
    context = streams.context
    peerings = streams.context.store.peerings
    backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
    clock = asyncio.get_running_loop().time
    for round_ in itertools.count():
        peering = peerings.with_id(peering_id).value
        began = clock()
        if peering is None or peerings.stream_secret(peering_id) != secret:
            return
        try:
            await _first_success(
                context, peering, round_, partial(_stream, streams, peering, secret)
            )
            if clock() - began > RETRY_S_MAX:
                backoff.reset()
        except PeerError as error:
            streams.report(peering, error)
        await backoff.wait()


async def _stream(
    streams: PeeringStreams, peering: Peering, secret: str, client: GrpcClient
) -> None:
    """Returns when the stream has ended. Raises only if the acceptor does not open it."""
    context = streams.context
    remote = peering_pb2.RemoteInfo(datacenter=context.datacenter)
    if locality := context.config.locality:
        remote.locality.region = locality.get("region", "")
        remote.locality.zone = locality.get("zone", "")
    hello = pb.Open(peering_id=peering.peer_id, secret=secret, remote=remote)
    with client.call(protocol.STREAM_RESOURCES) as call:
        async with asyncio.timeout(OPEN_S):
            await call.send(pb.ReplicationMessage(open=hello).SerializeToString())
            first = await call.receive(protocol.MESSAGE_BYTES_MAX)
        if first is None:
            raise StreamError("the peer has closed the stream")
        record = streams.tracker.record(peering.id)
        session = PeeringSession(
            context,
            peering=peering,
            secret=secret,
            link=call,
            record=record,
            half_close=call.end_requests,
        )
        with suppress(ProconsulError, TimeoutError):  # `serve` has recorded it
            await streams.serve(peering, session, first)


async def _first_success[T](
    context: ServerContext, peering: Peering, round_: int, use: Callable[[GrpcClient], Awaitable[T]]
) -> T:
    """Tries the addresses in turn, until `use` returns. Raises the most relevant `PeerError`."""
    tls = await asyncio.to_thread(_tls_context, peering)
    routes = _routes(context, peering, round_)
    failures: list[PeerError] = []
    for route in routes:
        for _ in range(1 + (FOLLOWERS_MAX if len(routes) <= 2 else 0)):
            try:
                async with aclosing(await _connect(route, peering.peer_server_name, tls)) as client:
                    return await use(client)
            except (ProconsulError, TimeoutError) as error:
                failure = protocol.diagnose(error)
            if failure.cause is StreamFault.SECRET_REFUSED:
                raise failure
            failures.append(PeerError(failure.cause, f"{route.address}: {failure}"))
            if failure.cause is not StreamFault.NO_LEADER:
                break
    failure = max(failures, key=lambda error: (*_BY_RELEVANCE, error.cause).index(error.cause))
    store = context.store
    lacks_gateway = through_gateways(store).value and not store.catalog.mesh_gateways().value
    if lacks_gateway and failure.cause is StreamFault.UNREACHABLE:
        raise PeerError(StreamFault.NO_LOCAL_GATEWAY, str(failure))
    raise failure


def _routes(context: ServerContext, peering: Peering, round_: int) -> list[_Route]:
    """Returns the routes for one round. Our gateways accept only the address that the catalog has for us."""
    direct = [_Route(address) for address in peering.addresses]
    context.rng.shuffle(direct)
    gateways = context.store.catalog.mesh_gateways().value
    if not (gateways and through_gateways(context.store).value):
        return direct
    bind = context.config.addresses.rpc_bind[0]
    source = None if ip_address(bind).is_unspecified else (bind, 0)
    gateways = sorted(gateways, key=lambda row: (not row.is_passing, context.rng.random()))
    local = [_Route(host_port(gateway.best_address(wan=False)), source) for gateway in gateways]
    return local + (direct[:1] if round_ % DIRECT_EVERY == DIRECT_EVERY - 1 else [])


def _tls_context(peering: Peering) -> ssl.SSLContext:
    """Without roots, no certificate is trusted. Consul would send the secret in plaintext then."""
    try:
        context = trust.client_context(peering.peer_ca_pems or (), check_name=False)
    except ConfigError:
        raise PeerError(
            StreamFault.UNTRUSTED, "a root certificate of the peer is damaged"
        ) from None
    context.set_alpn_protocols(["h2"])
    context.options |= ssl.OP_NO_RENEGOTIATION
    return context


async def _connect(route: _Route, name: str, tls: ssl.SSLContext) -> GrpcClient:
    """Returns a connection to a server of the peer. Raises `PeerError`."""
    now = asyncio.get_running_loop().time()
    try:
        plain = await tcp.connect(parse_host_port(route.address), now + CONNECT_S, route.source)
        try:
            async with asyncio.timeout_at(deadline := now + HANDSHAKE_S):
                stream = await client_handshake(
                    plain, tls, deadline=deadline, server_name=name, needed_name=name
                )
                # Consul's CA gives any DNS name to any service.
                if not any(map(is_server_uri, stream.peer.uris)):
                    raise tls_errors.TlsNameError(name, ())
                return await GrpcClient(stream, name, protocol.KEEPALIVE_S).start()
        except BaseException:
            plain.abort()
            raise
    except tls_errors.TlsNameError:
        raise PeerError(
            StreamFault.UNTRUSTED, "the certificate is not one of the peer's servers"
        ) from None
    except (tls_errors.TlsUnknownAuthorityError, tls_errors.TlsExpiredError) as error:
        raise PeerError(StreamFault.UNTRUSTED, str(error)) from error
    except tls_errors.TlsUnservedNameError:
        detail = "its server accepts no peers, because its datacenter has no peering"
        raise PeerError(StreamFault.UNKNOWN_PEERING, detail) from None
    except (StreamError, TimeoutError, ValueError) as error:
        raise PeerError(StreamFault.UNREACHABLE, str(error) or "TLS handshake timed out") from error
