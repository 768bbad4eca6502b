"""Queries and permission checks on rows that are as large as the limits allow."""

from typing import Any

import pytest

from proconsul.domain.acl.names import Names
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.bounds import excess_in_node
from proconsul.domain.kv.txn import TxnCheckOp, TxnKVOp, TxnOp, TxnReadRequest
from proconsul.domain.kv.types import KV_GET_TREE, DirEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.state.catalog.nodes import ensure_registration
from proconsul.state.store import Store
from proconsul.util.steps import Steps, run_to_completion
from tests.support.endpoint_support import ServerInMemory, authorizer_for, filled, registration


def _counted(steps: Steps[Any]) -> tuple[int, Any]:
    """Returns the number of steps and the result."""
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return count, done.value
        count += 1


def _register(store: Store, **fields: Any) -> None:
    request = registration(**fields)
    index = store.last_index() + 1
    store.write(index, lambda tx: ensure_registration(tx, request))


def _web(number: int, **fields: Any) -> c.NodeService:
    return c.NodeService(id=f"web-{number}", service="web", **fields)


def test_long_tags_are_also_sorted_with_a_filter() -> None:
    server = ServerInMemory()
    tags = [f"{'x' * 60_000}{number}" for number in range(12)]
    for number, tag in enumerate(tags):
        _register(server.store, service=_web(number, tags=[tag]))
    response = server.handle(
        methods.CATALOG_LIST_SERVICES, DCSpecificRequest(filter="ServiceName == web")
    )
    assert response.services == {"web": sorted(tags)}


def test_instances_with_many_tags_are_found_by_tag_without_an_index_of_each() -> None:
    store = Store()
    many = [f"tag-{number}" for number in range(1000)]
    for number, tags in enumerate([[*many, "V1"], ["v1"], many, ["v2"]]):
        _register(store, service=_web(number, tags=tags))
    found = run_to_completion(store.catalog.check_service_nodes("web", tags=["v1"])).value
    assert [row.service.id for row in found] == ["web-0", "web-1"]
    assert len(store.tables.service_tags) == 3


def test_a_transaction_does_not_list_the_rules_below_its_trees(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delattr(Names, "scopes")
    tree = TxnOp(kv=TxnKVOp(verb=KV_GET_TREE, dir_ent=DirEntry(key="a")))
    authorizer = authorizer_for('key_prefix "a/" { policy = "read" }')
    assert not filled().handle(methods.TXN_READ, TxnReadRequest(ops=[tree]), authorizer).errors


@pytest.mark.parametrize("prefix", ["", "a", "a/", "a/b", "a/c", "a/b/c", "a/b/cd", "b", "z"])
def test_a_token_may_read_any_key_below_a_prefix_if_it_has_scopes_there(prefix: str) -> None:
    authorizer = authorizer_for("""
        key_prefix "a/" { policy = "read" }
        key_prefix "a/b" { policy = "deny" }
        key "a/b/c" { policy = "read" }
        key_prefix "b" { policy = "deny" }
    """)
    assert authorizer.key_read_any(prefix) == bool(authorizer.key_scopes(prefix))


def _get_check(node: str) -> TxnOp:
    return TxnOp(check=TxnCheckOp(verb="get", check=c.HealthCheck(node=node, check_id="a")))


def test_the_datacenter_of_a_node_is_limited_like_its_name() -> None:
    assert "Datacenter" in str(excess_in_node(c.Node(node="n", datacenter="d" * 20_000)))
