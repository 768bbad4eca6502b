"""Reads of many rows never hold the event loop, and cost nothing for who may see nothing."""

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.catalog.types import HealthCheck, NodeService, RegisterRequest
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.txn import TxnKVOp, TxnOp, TxnReadRequest, TxnReadResponse
from proconsul.domain.kv.types import DirEntry
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.server.reads import RequestError
from proconsul.state import kv as state_kv
from proconsul.state.catalog.nodes import ensure_registration
from proconsul.state.read_snapshots import ReadSnapshots
from proconsul.state.transaction import Transaction
from tests.support.endpoint_support import ServerInMemory

KEYS = 20_000
NODES = 4_000
EVERYBODY = AllowAll()
NOBODY = Authorizer(NO_RULES, default_allow=False)

READS: dict[str, Any] = {
    methods.KVS_LIST: kv.KeyRequest(key="k"),
    methods.KVS_LIST_KEYS: kv.KeyListRequest(prefix="k"),
    methods.CATALOG_LIST_NODES: o.DCSpecificRequest(),
    methods.CATALOG_LIST_SERVICES: o.DCSpecificRequest(),
    methods.CATALOG_SERVICE_NODES: o.ServiceSpecificRequest(service_name="web"),
    methods.HEALTH_SERVICE_NODES: o.ServiceSpecificRequest(service_name="web"),
    methods.HEALTH_SERVICE_CHECKS: o.ServiceSpecificRequest(service_name="web"),
    methods.HEALTH_CHECKS_IN_STATE: o.ChecksInStateRequest(state="any"),
    methods.INTERNAL_NODE_DUMP: o.DCSpecificRequest(),
    methods.INTERNAL_SERVICE_DUMP: o.ServiceDumpRequest(),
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


@pytest.mark.parametrize("method", READS)
async def test_no_row_is_scanned_for_a_token_that_may_read_nothing(
    server: ServerInMemory, method: Method, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ReadSnapshots, "take", lambda _views: {})
    monkeypatch.delattr("proconsul.state.catalog.queries.in_order")
    monkeypatch.delattr("proconsul.state.catalog.queries.node_info")
    response = await server.table[method].handler(READS[method], Call(NOBODY, None))
    assert response.index >= 7


async def test_a_transaction_does_not_read_the_whole_store_many_times(
    server: ServerInMemory,
) -> None:
    """One tree may have any size; what several give is in memory together."""

    async def read(trees: int) -> TxnReadResponse:
        ops = [TxnOp(kv=TxnKVOp(kv.KV_GET_TREE, DirEntry.of("k")))] * trees
        endpoint = server.table[methods.TXN_READ]
        response: TxnReadResponse = await endpoint.handler(
            TxnReadRequest(ops=ops), Call(EVERYBODY, None)
        )
        return response

    assert len((await read(1)).results or ()) == KEYS
    assert len((await read(5)).results or ()) == 5 * KEYS
    with pytest.raises(RequestError, match="read them one by one"):
        await read(20)
