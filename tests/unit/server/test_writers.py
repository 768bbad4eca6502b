"""One client cannot fill the log with work that other writers have to wait for."""

import asyncio
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.catalog import types as c
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.runtime.clients import client
from proconsul.server.writes.in_flight import WritesInFlight
from proconsul.server.writes.writers import LONG_WRITES_MAX, WRITES_MAX, Writers
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import running, server_config
from tests.support.waiting import until

CALL = Call(EVERYTHING, None)
NODE = c.Node(node="n", address="10.0.0.1")


def of_key(verb: str) -> txn.TxnRequest:
    return txn.TxnRequest(ops=[txn.TxnOp(kv=txn.TxnKVOp(verb, kv.DirEntry.of("k")))])


@pytest.mark.ci
@pytest.mark.parametrize(
    ("method", "request_", "limit"),
    [
        (methods.TXN_APPLY, of_key(kv.KV_DELETE_TREE), LONG_WRITES_MAX),
        (
            methods.TXN_APPLY,
            txn.TxnRequest(ops=[txn.TxnOp(node=txn.TxnNodeOp("set", NODE))]),
            LONG_WRITES_MAX,
        ),
        (methods.TXN_APPLY, of_key(kv.KV_SET), WRITES_MAX),
        (methods.CATALOG_REGISTER, c.RegisterRequest(node="n", address="10.0.0.1"), WRITES_MAX),
        (methods.CATALOG_DEREGISTER, c.DeregisterRequest(node="n"), WRITES_MAX),
    ],
)
async def test_a_write_waits_for_only_a_few_of_another_client(
    method: Method, request_: Any, limit: int
) -> None:
    server = Server(server_config("s1", bootstrap=True), Metrics())
    order: list[str] = []

    async def write(name: str) -> None:
        client.set(name)
        await server.call(method, request_)
        order.append(name)

    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        await asyncio.gather(*(write(name) for name in ["greedy"] * 400 + ["honest"]))
    assert order.index("honest") <= 2 * limit
    assert len(order) == 401


async def test_a_write_that_is_cancelled_in_the_log_is_awaited_by_the_next_one() -> None:
    server = Server(server_config("s1", bootstrap=True), Metrics())
    request = c.DeregisterRequest(node="n")
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        client.set("greedy")
        write = asyncio.ensure_future(server.context.apply(MessageType.DEREGISTER, request))
        await asyncio.sleep(0)
        write.cancel()
        await asyncio.wait([write])
        assert server.context._in_flight.is_in_doubt(("client", "greedy"))
        await server.call(methods.CATALOG_DEREGISTER, request)
        assert not server.context._in_flight.is_in_doubt(("client", "greedy"))


async def test_a_client_that_abandons_a_write_waits_until_it_is_applied() -> None:
    applied = asyncio.Event()

    async def barrier() -> None:
        await applied.wait()
        applied.clear()

    async def write(name: str, _call: Call) -> str:
        return name

    writers = Writers(WritesInFlight(barrier))
    handler = writers.with_limit(write)
    client.set("greedy")
    writers.abandoned()
    greedy = asyncio.ensure_future(handler("greedy", CALL))
    client.set("honest")
    assert await asyncio.ensure_future(handler("honest", CALL)) == "honest"
    assert not greedy.done()
    client.set("greedy")
    writers.abandoned()  # a later one must not prolong the wait
    applied.set()
    assert await greedy == "greedy"
