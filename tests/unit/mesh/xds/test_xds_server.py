"""The gRPC side of the control plane, by a client without Envoy."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import grpc.aio
import pytest
from envoy.service.discovery.v3 import discovery_pb2

from proconsul.mesh.envoy.errors import ProxyDeniedError, TokenRefusedError, UnknownProxyError
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, XdsResource
from proconsul.mesh.xds import stream as xds_stream
from proconsul.mesh.xds.server import SERVICE
from proconsul.mesh.xds.stream import ResourceWatch
from proconsul.mesh.xds.subscriptions import DeltaRequest, Subscriptions
from proconsul.rpc.grpc.call import TOKEN_KEY
from proconsul.util.errors import ProconsulError
from tests.support.control_plane import ControlPlane
from tests.support.event_loops import on_both_loops
from tests.support.waiting import until

RESOURCES = ResourceSet.of(
    [XdsResource(CLUSTER, "a", "1", b"cluster"), XdsResource(LISTENER, "here", "1", b"")]
)


class Source:
    """Serves `gw` once; every other id is an error of its own."""

    def __init__(self) -> None:
        self.closed = 0
        self.token = ""

    async def watch(
        self, proxy_id: str, token: str, _domain: str, _node: str, _envoy: object
    ) -> AsyncGenerator[ResourceSet]:
        self.token = token
        if "denied" in {proxy_id, token}:
            raise ProxyDeniedError("permission denied")
        if "deleted" in {proxy_id, token}:
            raise TokenRefusedError("ACL not found")
        if proxy_id == "broken":
            raise ValueError("a bug")
        if proxy_id not in {"gw", "leaving"}:
            raise UnknownProxyError(f'proxy "{proxy_id}" is not registered with this agent')
        try:
            yield RESOURCES
            if proxy_id == "gw":
                await asyncio.Event().wait()
        finally:
            self.closed += 1


type Dial = Callable[..., Any]
type Scenario = Callable[[ControlPlane, Source, Dial], Awaitable[None]]


@contextlib.asynccontextmanager
async def serving(watch: ResourceWatch, **config: Any) -> AsyncIterator[tuple[ControlPlane, Dial]]:
    """A server, and a function that opens a stream to it."""
    server = ControlPlane(watch, **config)
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.ports[0]}") as channel:
            dial = channel.stream_stream(
                f"/{SERVICE}/DeltaAggregatedResources",
                request_serializer=discovery_pb2.DeltaDiscoveryRequest.SerializeToString,
                response_deserializer=discovery_pb2.DeltaDiscoveryResponse.FromString,
            )
            async with asyncio.timeout(20):
                yield server, dial
    finally:
        await server.stop()


@asynccontextmanager
async def xds_server(**config: Any) -> AsyncIterator[tuple[ControlPlane, Source, Dial]]:
    source = Source()
    async with serving(source.watch, **config) as (server, dial):
        yield server, source, dial


def request(type_url: str = CLUSTER, proxy_id: str = "", **fields: Any) -> Any:
    message = discovery_pb2.DeltaDiscoveryRequest(type_url=type_url, **fields)
    if proxy_id:
        message.node.id = proxy_id
    return message


async def status_of(call: Any) -> tuple[grpc.StatusCode, str]:
    with contextlib.suppress(grpc.aio.AioRpcError):
        while await call.read() is not grpc.aio.EOF:
            pass
    return await call.code(), await call.details()


@pytest.mark.ci
@pytest.mark.parametrize(
    "sent",
    [b"", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))],
    ids=["nothing", "a handshake"],
)
async def test_a_connection_without_a_stream_is_closed(
    sent: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.rpc.grpc.ports.HANDSHAKE_S", 0.5)
    monkeypatch.setattr("proconsul.rpc.grpc.public.IDLE_S", 0.5)
    async with xds_server() as (server, _, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.ports[0])
        writer.write(sent)
        # If the server does not close, the time limit of `serving` fails the test.
        with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
            while await reader.read(4096):
                pass


@on_both_loops
async def test_stream_from_start_to_end() -> None:
    async with xds_server() as (server, source, dial):
        call = dial(metadata=(("x-consul-token", "secret"),))
        await call.write(request(proxy_id="gw"))
        clusters = await call.read()
        assert clusters.type_url == CLUSTER
        assert [r.name for r in clusters.resources] == ["a"]
        assert clusters.resources[0].resource.type_url == CLUSTER
        await call.write(request(response_nonce=clusters.nonce))
        await call.write(request(LISTENER))
        listeners = await call.read()
        assert [r.name for r in listeners.resources] == ["here"]
        refusal = request(LISTENER, response_nonce=listeners.nonce)
        refusal.error_detail.message = "cannot bind"
        await call.write(refusal)
        await call.done_writing()
        assert (await status_of(call))[0] is grpc.StatusCode.OK
        await ended(server)
        assert (server.shared.refusals, source.closed) == (1, 1)
        assert source.token == "secret"


async def test_requests_of_unauthorized_clients_are_not_examined(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    handled: list[DeltaRequest] = []
    monkeypatch.setattr(Subscriptions, "handle", lambda _self, request: handled.append(request))
    async with xds_server() as (_, _, dial):
        call = dial()
        await call.write(request(proxy_id="denied", resource_names_subscribe=["a"]))
        assert (await status_of(call))[0] is grpc.StatusCode.PERMISSION_DENIED
        assert handled == []


@pytest.mark.parametrize(("proxy_id", "token"), [("gw", "deleted"), ("deleted", "cached")])
async def test_an_envoy_whose_token_is_refused_loses_only_its_inbound_listeners(
    proxy_id: str, token: str
) -> None:
    versions = {"public": "1.2.ticket!", "upstream": "1.2.ticket"}
    async with xds_server() as (_, _, dial):
        call = dial(metadata=((TOKEN_KEY, token),))
        await call.write(request(proxy_id=proxy_id, initial_resource_versions={"a": "1"}))
        await call.write(request(LISTENER, initial_resource_versions=versions))
        response = await call.read()
        assert (list(response.removed_resources), list(response.resources)) == (["public"], [])
        assert await status_of(call) == (grpc.StatusCode.PERMISSION_DENIED, "ACL not found")


async def ended(server: ControlPlane) -> None:
    """The caller has its status before the server has closed the stream."""
    async with asyncio.timeout(10):
        while server.streams:  # noqa: ASYNC110 - there is no hook for it
            await asyncio.sleep(0.005)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("proxy_id", "code", "text"),
    [
        ("nobody", grpc.StatusCode.NOT_FOUND, 'proxy "nobody" is not registered'),
        ("denied", grpc.StatusCode.PERMISSION_DENIED, "permission denied"),
        ("broken", grpc.StatusCode.INTERNAL, "ValueError: a bug"),
        ("leaving", grpc.StatusCode.UNAVAILABLE, "has ended"),
        ("", grpc.StatusCode.INVALID_ARGUMENT, "node id"),
    ],
)
async def test_the_status_says_why(proxy_id: str, code: grpc.StatusCode, text: str) -> None:
    async with xds_server() as (server, _, dial):
        call = dial()
        await call.write(request(proxy_id=proxy_id))
        found, details = await status_of(call)
        assert found is code
        assert text in details
        await ended(server)


async def test_streams_are_limited() -> None:
    # One more than served may connect, so that the refusal can say why.
    async with xds_server(streams_max=1) as (server, _, dial):
        first = dial()
        await first.write(request(proxy_id="gw"))
        await first.read()
        assert server.streams == 1
        second = dial()
        found, _ = await status_of(second)
        assert found is grpc.StatusCode.RESOURCE_EXHAUSTED
        first.cancel()


@pytest.mark.parametrize("sends_request", [True, False])
async def test_one_token_cannot_keep_the_proxies_of_another_out(sends_request: bool) -> None:
    async with xds_server(streams_max=2, acls=True) as (server, _, dial):

        async def connected(token: str, *, subscribes: bool = True) -> Any:
            call = dial(metadata=((TOKEN_KEY, token),))
            if subscribes:
                await call.write(request(proxy_id="gw"))
                assert (await call.read()).type_url == CLUSTER
            return call

        oldest = await connected("greedy")
        newest = await connected("greedy", subscribes=sends_request)
        await until(lambda: server.shared.slots.used == 2)
        honest = await connected("honest")
        full = (grpc.StatusCode.RESOURCE_EXHAUSTED, "this agent serves 2 proxies already")
        assert await status_of(newest) == full
        for token in ("greedy", "honest", "third"):
            assert await status_of(await connected(token, subscribes=False)) == full
        oldest.cancel()
        honest.cancel()
        await until(lambda: server.shared.slots.used == 0)


async def test_without_acls_an_invented_token_displaces_no_proxy() -> None:
    async with xds_server(streams_max=2) as (_, _, dial):
        proxies = [dial(), dial()]
        for proxy in proxies:
            await proxy.write(request(proxy_id="gw"))
            await proxy.read()
        stranger = dial(metadata=((TOKEN_KEY, "invented"),))
        assert (await status_of(stranger))[0] is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert all(proxy.cancel() for proxy in proxies), "they were still connected"


@pytest.mark.ci
async def test_a_late_first_request_neither_fails_nor_delays_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(xds_stream, "FIRST_REQUESTS_MAX", 1)
    monkeypatch.setattr(xds_stream, "FIRST_REQUEST_S_MAX", 0.0)
    async with xds_server() as (server, _, dial):
        proxies = [dial() for _ in range(200)]
        await until(lambda: server.streams == 200)
        for proxy in reversed(proxies):
            await proxy.write(request(proxy_id="gw"))
            assert (await proxy.read()).type_url == CLUSTER


async def test_large_first_requests_are_read_a_few_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(xds_stream, "FIRST_REQUESTS_MAX", 1)
    monkeypatch.setattr(xds_stream, "FIRST_REQUEST_S_MAX", 0.0)
    async with xds_server() as (server, _, dial):
        async with server.shared.first_requests.slot():
            large = dial([request(proxy_id="gw", resource_names_subscribe=["a" * 300_000])])
            assert (await dial([request(proxy_id="unknown")]).code()) is grpc.StatusCode.NOT_FOUND
            await until(lambda: server.streams == 1)
        assert (await status_of(large))[0] is grpc.StatusCode.DEADLINE_EXCEEDED


async def test_port_in_use_is_an_error_that_names_it() -> None:
    async with xds_server() as (server, source, _):
        bind = f"127.0.0.1:{server.ports[0]}"
        with pytest.raises(ProconsulError, match=bind):
            await ControlPlane(source.watch).start(server.ports[0])


async def test_stop_closes_streams() -> None:
    async with xds_server() as (server, source, dial):
        call = dial()
        await call.write(request(proxy_id="gw"))
        await call.read()
        await server.stop()
        assert (await status_of(call))[0] is not grpc.StatusCode.OK
        async with asyncio.timeout(30):  # the stream's end may reach us before its clean-up ends
            while source.closed != 1:  # noqa: ASYNC110
                await asyncio.sleep(0.01)


async def test_silent_streams_without_permissions_keep_no_proxy_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(xds_stream, "FIRST_REQUEST_S_MAX", 3600)
    async with xds_server() as (_, _, dial):
        for silent in [dial(metadata=(("x-consul-token", "denied"),)) for _ in range(20)]:
            assert (await status_of(silent))[0] is grpc.StatusCode.PERMISSION_DENIED
        proxy = dial()
        await proxy.write(request(proxy_id="gw"))
        assert (await proxy.read()).type_url == CLUSTER


@pytest.mark.parametrize("limit", ["NAMES_BYTES_MAX", "ALL_NAMES_BYTES_MAX"])
async def test_subscriptions_are_limited_in_bytes(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(xds_stream, limit, 300_000)
    async with xds_server() as (server, _, dial):
        call = dial()
        for name in "ab":
            await call.write(request(proxy_id="gw", resource_names_subscribe=[name * 200_000]))
        assert (await status_of(call))[0] is grpc.StatusCode.RESOURCE_EXHAUSTED
        await ended(server)
        assert server.shared.names_bytes == 0


async def test_streams_are_measured() -> None:
    """Consul #14957, #15967."""
    async with xds_server(acls=True) as (server, _, dial):
        calls = [dial(), dial(metadata=(("x-consul-token", "secret"),))]
        for call in calls:
            await call.write(request(proxy_id="gw"))
            await call.read()
        measuring = asyncio.create_task(server.shared.measure())
        await asyncio.sleep(0)
        measuring.cancel()
        for line in ('streams{version="v3"} 2', "streamsUnauthenticated 1", "streamStart_count 2"):
            assert f"consul_xds_server_{line}\n" in server.shared.metrics.prometheus()
