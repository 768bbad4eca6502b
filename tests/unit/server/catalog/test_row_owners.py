"""The stored row decides about permissions, whatever a request claims about it."""

from copy import replace

import pytest

from proconsul.domain.catalog.types import HealthCheck, Node, NodeService, RegisterRequest
from proconsul.domain.kv import txn
from proconsul.domain.kv.session import Session, SessionRequest
from proconsul.domain.log.messages import MessageType
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Call
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, authorizer_for

ID = "5a000000-0000-0000-0000-000000000001"
WEB = NodeService(id="web1", service="web", port=80)
OF_WEB = HealthCheck("n1", "up", service_id="web1", service_name="web")
OF_NODE = HealthCheck("n1", "disk")
STORED = RegisterRequest(
    id=ID, node="n1", address="10.0.0.5", service=WEB, checks=[OF_WEB, OF_NODE]
)
RESOURCES = ("node n1", "node n2", "service web", "service db", "session n1", "session n2")


def _node(verb: str, **fields: str) -> txn.TxnOp:
    return txn.TxnOp(node=txn.TxnNodeOp(verb, Node(address="10.0.0.1", **fields)))


def _service(verb: str, **fields: str) -> txn.TxnOp:
    return txn.TxnOp(service=txn.TxnServiceOp(verb, "n1", replace(WEB, **fields)))


def _check(verb: str, check: HealthCheck, **fields: str) -> txn.TxnOp:
    return txn.TxnOp(check=txn.TxnCheckOp(verb, replace(check, **fields)))


async def _outcome(name: str, request: object, levels: dict[str, str]) -> object:
    """Returns the response or the error of a request to a server that has the rows above."""
    server = ServerInMemory()
    await server.apply(MessageType.REGISTER, STORED)
    session = SessionRequest(op="create", session=Session(id=ID, node="n1"))
    await server.apply(MessageType.SESSION, session)
    rules = ('{} "{}" {{ policy = "{}" }}'.format(*key.split(), levels[key]) for key in levels)
    try:
        return await server.table[METHODS[name]].handler(
            request, Call(authorizer_for("\n".join(rules)), None)
        )
    except ProconsulError as error:
        return error


async def _assert_needs(name: str, request: object, needed: set[str]) -> None:
    """Asserts that writing these resources suffices, and that nothing replaces any of them."""
    assert "denied" not in str(await _outcome(name, request, dict.fromkeys(needed, "write")))
    for lacking in needed:
        levels = dict.fromkeys({*RESOURCES, *needed}, "write") | {lacking: "read"}
        assert "Permission denied" in str(await _outcome(name, request, levels)), (request, lacking)


@pytest.mark.parametrize("verb", ["set", "cas", "delete", "delete-cas"])
async def test_a_write_needs_the_permissions_for_the_new_row_and_the_stored_one(verb: str) -> None:
    for op, needed in (
        (_node(verb, node="n1"), {"node n1"}),
        (_node(verb, node="n2", id=ID), {"node n1", "node n2"}),
        (_service(verb), {"service web"}),
        (_service(verb, service="db"), {"service web", "service db"}),
        (_service(verb, id="new", service="WEB"), {"service web", "service WEB"}),
        (_check(verb, OF_NODE, check_id="new"), {"node n1"}),
        (_check(verb, OF_NODE, check_id="up"), {"node n1", "service web"}),
        (_check(verb, OF_WEB), {"service web"}),
        (_check(verb, OF_WEB, check_id="disk"), {"node n1", "service web"}),
        (_check(verb, OF_WEB, check_id="serfHealth"), {"node n1", "service web"}),
        (_check(verb, OF_WEB, check_id="new", service_name="db"), {"service web", "service db"}),
    ):
        await _assert_needs("Txn.Apply", txn.TxnRequest(ops=[op]), needed)


async def test_a_session_belongs_to_its_stored_node() -> None:
    claimed = Session(id=ID, node="n2")
    for name, fields in (
        ("Txn.Apply", {"ops": [txn.TxnOp(session=txn.TxnSessionOp("delete", claimed))]}),
        ("Session.Apply", {"op": "destroy", "session": claimed}),
        ("Session.Renew", {"session_id": ID}),
    ):
        await _assert_needs(name, METHODS[name].request(**fields), {"session n1"})


@pytest.mark.parametrize(
    "change",
    [
        {"address": "10.0.0.1"}, {"address": "10.0.0.9"}, {"id": ""}, {"datacenter": "dc1"},
        {"node_meta": {"a": "b"}}, {"tagged_addresses": {"wan": "198.51.100.1"}},
    ],
    ids=str,
)  # fmt: skip
async def test_registering_a_service_does_not_allow_changing_its_node(change: dict) -> None:
    request = replace(STORED, checks=None)
    await _assert_needs("Catalog.Register", request, {"service web"})
    await _assert_needs("Catalog.Register", replace(request, **change), {"service web", "node n1"})


async def test_a_read_returns_a_row_only_to_readers_of_its_owner() -> None:
    for op, owner in (
        (_node("get", node="n1"), "node n1"),
        (_node("get", node="n2", id=ID), "node n1"),
        (_service("get", service="db"), "service web"),
        (_check("get", OF_NODE, service_name="db"), "node n1"),
        (_check("get", OF_WEB, service_name=""), "service web"),
    ):
        for readable in RESOURCES:
            response = await _outcome("Txn.Read", txn.TxnReadRequest(ops=[op]), {readable: "read"})
            assert bool(response.results) == (readable == owner), (op, readable)
