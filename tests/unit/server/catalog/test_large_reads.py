"""Reads of many rows never hold the event loop, and cost nothing for who may see nothing."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable
from typing import Any

import pytest
from endpoint_support import ServerInMemory

from proconsul.domain import kv
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.acl.authorizers import PolicyAuthorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.base import encode
from proconsul.domain.catalog import HealthCheck, NodeService, RegisterRequest
from proconsul.domain.kv import DirEntry
from proconsul.domain.txn import TxnKVOp, TxnOp, TxnReadRequest, TxnReadResponse
from proconsul.rpc.shared_reads import Encodings
from proconsul.rpc.table import Call
from proconsul.server.reads import RequestError
from proconsul.state import kv as state_kv
from proconsul.state.catalog.nodes import ensure_registration
from proconsul.state.frozen import Views
from proconsul.state.transaction import Transaction
from proconsul.util.steps import run_to_completion

KEYS, NODES = 20_000, 4_000
_SHORT_S = 0.01
"""What takes less may be done in one turn."""
EVERYBODY, NOBODY = AllowAll(), PolicyAuthorizer(NO_RULES, default_allow=False)

READS: dict[str, Any] = {
    "KVS.List": kv.KeyRequest(key="k"),
    "KVS.ListKeys": kv.KeyListRequest(prefix="k"),
    "Catalog.ListNodes": o.DCSpecificRequest(),
    "Catalog.ListServices": o.DCSpecificRequest(),
    "Catalog.ServiceNodes": o.ServiceSpecificRequest(service_name="web"),
    "Health.ServiceNodes": o.ServiceSpecificRequest(service_name="web"),
    "Health.ServiceChecks": o.ServiceSpecificRequest(service_name="web"),
    "Health.ChecksInState": o.ChecksInStateRequest(state="any"),
    "Internal.NodeDump": o.DCSpecificRequest(),
    "Internal.ServiceDump": o.ServiceDumpRequest(),
}


def _fill(tx: Transaction) -> None:
    for number in range(KEYS):
        state_kv.set_entry(tx, DirEntry.of(f"k{number}", b"value"))
    for number in range(NODES):
        node = f"n{number}"
        check = HealthCheck(node=node, check_id="up", name="up", service_id="web")
        service = NodeService(id="web", service="web", tags=[str(number % 7)])
        request = RegisterRequest(node=node, address="10.0.0.1", service=service, check=check)
        ensure_registration(tx, request)


@pytest.fixture(scope="module")
def server() -> ServerInMemory:
    server = ServerInMemory()
    server.store.write(7, _fill)
    return server


async def _longest_turn_share(work: Callable[[], Any]) -> float:
    """The longest turn of the loop while `work` runs, as a share of the time of this thread."""
    running = asyncio.ensure_future(work())
    longest, began = 0.0, time.thread_time()
    while not running.done():
        before = time.thread_time()
        await asyncio.sleep(0)
        longest = max(longest, time.thread_time() - before)
    await running
    all_s = time.thread_time() - began
    return longest / all_s if all_s > _SHORT_S else 0.0


@pytest.mark.parametrize("method", READS)
def test_a_large_read_leaves_most_of_the_time_to_others(
    server: ServerInMemory, method: str
) -> None:
    async def read() -> None:
        call = Call(EVERYBODY, None)
        answer = await server.table[method].handler(READS[method], call)
        parts = await Encodings().encoded(answer)
        assert b"".join(parts) == encode(answer)

    async def evaluate() -> None:
        await server.table[method].handler(READS[method], Call(AllowAll(), None))

    gc.disable()  # its runs are no work of the read's
    try:
        shares = [asyncio.run(_longest_turn_share(evaluate)) for _ in range(5)]
    finally:
        gc.enable()
    assert min(shares) < 0.5
    asyncio.run(read())


@pytest.mark.parametrize("method", READS)
def test_who_may_read_nothing_is_answered_without_any_row_being_looked_at(
    server: ServerInMemory, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "moment", lambda _views: _Unread())
    answer = asyncio.run(server.table[method].handler(READS[method], Call(NOBODY, None)))
    assert answer.index >= 7


class _Unread:
    def get(self, key: str) -> None:
        raise AssertionError(f"the row of {key} was looked at")


def test_a_transaction_does_not_read_the_whole_store_many_times(server: ServerInMemory) -> None:
    """One tree may have any size; what several give is in memory together."""

    def read(trees: int) -> TxnReadResponse:
        ops = [TxnOp(kv=TxnKVOp(kv.KV_GET_TREE, DirEntry.of("k")))] * trees
        endpoint = server.table["Txn.Read"]
        answer: TxnReadResponse = asyncio.run(
            endpoint.handler(TxnReadRequest(ops=ops), Call(EVERYBODY, None))  # type: ignore[arg-type]
        )
        return answer

    assert len(read(1).results or ()) == KEYS
    assert len(read(5).results or ()) == 5 * KEYS
    with pytest.raises(RequestError, match="read them one by one"):
        read(20)


def test_what_is_written_meanwhile_does_not_show(server: ServerInMemory) -> None:
    async def run() -> None:
        call = Call(AllowAll(), None)
        reading = asyncio.ensure_future(server.table["KVS.List"].handler(READS["KVS.List"], call))
        await asyncio.sleep(0)
        assert not reading.done()
        server.store.write(8, lambda tx: run_to_completion(state_kv.delete_tree(tx, "k")))
        assert len((await reading).entries) == KEYS
        server.store.write(9, _fill)

    asyncio.run(run())
