"""How callers are identified, and how much memory their requests may use."""

import asyncio
import random
from typing import Any

import pytest

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.net.stream import PeerInfo
from proconsul.rpc import admission, methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.table import (
    Call,
    Cost,
    Endpoint,
    EndpointTable,
)
from proconsul.runtime import scheduler as scheduler_module
from proconsul.runtime.clients import ANONYMOUS, BusyError, client
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import WireError
from tests.support.gates import open_checks
from tests.unit.rpc.forward_support import (
    PEER,
    RESPONSE,
    FakeServer,
)

pytestmark = pytest.mark.virtual_time


async def test_invented_tokens_share_the_time_of_callers_without_a_token() -> None:
    async def get(_request: Any, _call: Call) -> Any:
        clients.append(client.get())
        return RESPONSE

    clients: list[object] = []
    table = EndpointTable([Endpoint(methods.KVS_GET, Cost.POINT, get, needs_token=False)])
    server = FakeServer(is_leader=True, permissions={"real": EVERYTHING})
    config = ForwardConfig("dc1", "dc1", acls=True)
    forwarder = Forwarder(config, server, table, Metrics(), random.Random(0), **open_checks(server))
    for token in ("real", "invented"):
        await forwarder.dispatch("KVS.Get", encode(kv.KeyRequest(token=token)), PEER)
    assert clients == [("192.0.2.1", "real"), ANONYMOUS]


def _large_query(items: int, token: str = "") -> bytes:
    tags = [f"{number:x}" for number in range(items)]
    return encode(ServiceSpecificRequest(service_tags=tags, min_query_index=1, token=token))


def _waiting_forwarder(
    waits_ns: list[int], release: asyncio.Event, *, acls: bool = False
) -> Forwarder:
    async def wait(request: Any, _call: Call) -> Any:
        waits_ns.append(request.max_query_time_ns)
        await release.wait()
        return c.IndexedCheckServiceNodes()

    table = EndpointTable([Endpoint(methods.HEALTH_SERVICE_NODES, Cost.ROWS, wait)])
    config = ForwardConfig("dc1", "dc1", acls=acls)
    return Forwarder(
        config,
        FakeServer(is_leader=True),
        table,
        Metrics(),
        random.Random(0),
        **open_checks(FakeServer(is_leader=True)),
    )


async def _start_calls(
    forwarder: Forwarder, body: bytes, count: int
) -> list[asyncio.Task[list[bytes]]]:
    """Sends `count` calls, each after the one before has been decoded."""
    calls = []
    for _ in range(count):
        calls.append(asyncio.create_task(forwarder.dispatch("Health.ServiceNodes", body, PEER)))
        await asyncio.sleep(1)
    return calls


async def test_the_decoded_size_of_requests_is_limited_over_all_streams(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "REQUESTS_BYTES_MAX", 8 << 20)
    waits_ns: list[int] = []
    release = asyncio.Event()
    body = _large_query(8000)
    assert len(body) < 40_000
    forwarder = _waiting_forwarder(waits_ns, release)
    calls = await _start_calls(forwarder, body, 6)
    release.set()
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert [isinstance(result, BusyError) for result in results] == [False] * 4 + [True] * 2
    assert await forwarder.dispatch("Health.ServiceNodes", body, PEER), "there is capacity again"


@pytest.mark.parametrize("items", [400, 1000], ids=["below 2 KiB", "above"])
async def test_large_blocking_queries_wait_briefly_once_they_hold_too_much(
    monkeypatch: pytest.MonkeyPatch, items: int
) -> None:
    monkeypatch.setattr(admission, "WAITING_BYTES_MAX", 64 << 10)
    waits_ns: list[int] = []
    release = asyncio.Event()
    forwarder = _waiting_forwarder(waits_ns, release)
    calls = await _start_calls(forwarder, _large_query(items), 2)
    calls += await _start_calls(forwarder, _large_query(10), 1)
    release.set()
    await asyncio.gather(*calls)
    await asyncio.gather(*await _start_calls(forwarder, _large_query(items), 1))
    first, second, small, later = waits_ns
    assert first == small == later == 0, "they wait for the default time"
    assert 0 < second <= 1e9


async def test_callers_without_a_token_share_one_part_of_the_memory_whatever_their_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "REQUESTS_BYTES_MAX", 8 << 20)
    release = asyncio.Event()
    calls: list[asyncio.Task[list[bytes]]] = []
    forwarder = _waiting_forwarder([], release, acls=True)
    for number, token in enumerate([""] * 8 + ["real"]):
        body = _large_query(8000, token)
        peer = PeerInfo((f"192.0.2.{number}", 99))
        calls.append(asyncio.create_task(forwarder.dispatch("Health.ServiceNodes", body, peer)))
        await asyncio.sleep(1)
    release.set()
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert [isinstance(result, BusyError) for result in results] == [False] * 4 + [True] * 4 + [
        False
    ]


async def test_the_response_to_a_write_is_decoded_however_busy_the_agent_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scheduler_module, "WAITING_MAX", 0)
    response = txn.TxnResponse(errors=[txn.TxnError(what="x" * 100)] * 1000)
    decoding = decode_response(methods.TXN_APPLY, encode(response))
    assert await decoding == response


@pytest.mark.parametrize(
    "ops", [["x" * 1000] * 2000, ["x" * 70_000], [0] * 17_000], ids=["2 MB", "70 kB", "values"]
)
async def test_a_large_call_is_decoded_only_for_a_token_that_may_write(ops: list[object]) -> None:
    async def permissions(token: str) -> Authorizer:
        return Authorizer(NO_RULES, default_allow=token == "writer")

    server = FakeServer(is_leader=True)
    server.resolve_token_later = permissions  # type: ignore[method-assign]
    table = EndpointTable([Endpoint(methods.TXN_APPLY, Cost.WRITE, _never)])
    config = ForwardConfig("dc1", "dc1", acls=True)
    forwarder = Forwarder(config, server, table, Metrics(), random.Random(0), **open_checks(server))
    for token, error in (("", errors.PermissionDeniedError), ("writer", WireError)):
        body = encode({"Ops": ops, "Token": token})  # these are not operations
        with pytest.raises(error):
            await forwarder.dispatch("Txn.Apply", body, PEER)


async def _never(_request: Any, _call: Call) -> Any:
    raise AssertionError("the handler was called")


async def test_a_write_whose_response_cannot_be_encoded_now_has_an_unknown_outcome(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def long_response(_request: Any, _call: Call) -> Any:
        return txn.TxnResponse([txn.TxnResult(kv=kv.DirEntry.of("a"))] * 10_000)

    monkeypatch.setattr(scheduler_module, "WAITING_MAX", 0)
    table = EndpointTable([Endpoint(methods.TXN_APPLY, Cost.WRITE, long_response)])
    server = FakeServer(is_leader=True)
    forwarder = Forwarder(
        ForwardConfig("dc1", "dc1"),
        server,
        table,
        Metrics(),
        random.Random(0),
        **open_checks(server),
    )
    with pytest.raises(errors.OutcomeUnknownError, match="busy"):
        await forwarder.dispatch("Txn.Apply", encode({"Ops": []}), PEER)
