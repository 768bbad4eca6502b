"""A refused command changes nothing, and a scan does not see the commands that follow its first step."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.acl import requests as acl
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog.types import (
    DeregisterRequest,
    HealthCheck,
    Node,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.kv.session import Session, SessionRequest
from proconsul.domain.kv.txn import TxnKVOp, TxnNodeOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.kv.types import DirEntry, KVSRequest, TombstoneRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.queries.types import PreparedQuery, PreparedQueryRequest
from proconsul.state.catalog import results as catalog_results
from proconsul.state.fsm import Fsm
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import Tables
from proconsul.state.txn import TxnOutcome
from proconsul.util.steps import run_to_completion

_NODE = st.sampled_from(["n1", "n2", "N2"])
_NAME = st.sampled_from(["a", "b"])
_KEY = st.sampled_from(["k", "k1", "k2", "l"])
_SESSION = st.sampled_from(["s1", "s2"])
_NODE_ID = st.sampled_from(["", "11111111-1111-1111-1111-111111111111"])
_SERVICE = st.builds(
    NodeService,
    id=_NAME,
    service=_NAME,
    tags=st.lists(_NAME),
    address=st.sampled_from(["", "10.0.0.2"]),
)
_VERB = st.sampled_from(["set", "lock", "lock", "delete", "delete-tree"])
_ENTRY = st.builds(lambda key, session: DirEntry.of(key, b"v", session=session), _KEY, _SESSION)
_OPERATION = st.one_of(
    st.builds(
        TxnOp, kv=st.builds(TxnKVOp, verb=_VERB | st.just("check-not-exists"), dir_ent=_ENTRY)
    ),
    st.builds(
        TxnOp,
        node=st.builds(TxnNodeOp, st.sampled_from(["set", "delete"]), st.builds(Node, node=_NODE)),
    ),
    st.builds(
        TxnOp, service=st.builds(TxnServiceOp, st.sampled_from(["set", "delete"]), _NODE, _SERVICE)
    ),
)


def _registration(node: str, node_id: str, service: NodeService, status: str) -> RegisterRequest:
    checks = [
        HealthCheck(node=node, check_id="node", status=status),
        HealthCheck(node=node, check_id=service.id, service_id=service.id),
    ]
    return RegisterRequest(
        id=node_id, node=node, address="10.0.0.1", service=service, checks=checks
    )


def _gateway(op: str, service: str) -> ConfigEntryRequest:
    entry = {"Kind": "terminating-gateway", "Name": "gateway", "Services": [{"Name": service}]}
    return ConfigEntryRequest(op, "dc1", from_map(entry).normalize(), "")


def _tokens(names: list[str]) -> acl.ACLTokenBatchSetRequest:
    return acl.ACLTokenBatchSetRequest(tokens=[ACLToken(accessor_id=n, secret_id=n) for n in names])


def _command(
    type_: MessageType, build: Callable[..., Any], *args: Any, **fields: Any
) -> st.SearchStrategy[bytes]:
    return st.builds(build, *args, **fields).map(lambda request: encode_command(type_, request))


_COMMAND = st.one_of(
    _command(
        MessageType.REGISTER,
        _registration,
        _NODE,
        _NODE_ID,
        _SERVICE,
        st.sampled_from(["passing", "critical"]),
    ),
    _command(
        MessageType.DEREGISTER,
        DeregisterRequest,
        node=_NODE,
        service_id=st.just("") | _NAME,
        check_id=st.sampled_from(["", "node"]),
    ),
    _command(MessageType.KVS, KVSRequest, op=_VERB, dir_ent=_ENTRY),
    _command(
        MessageType.SESSION,
        SessionRequest,
        op=st.sampled_from(["create", "destroy"]),
        session=st.builds(Session, id=_SESSION, node=_NODE),
    ),
    _command(MessageType.TOMBSTONE, TombstoneRequest, reap_index=st.just(99)),
    _command(MessageType.TXN, TxnRequest, ops=st.lists(_OPERATION, max_size=4)),
    _command(
        MessageType.CONFIG_ENTRY,
        _gateway,
        st.sampled_from(["upsert", "delete"]),
        st.sampled_from(["*", "a"]),
    ),
    _command(MessageType.ACL_TOKEN_SET, _tokens, st.lists(_NAME | st.just(""))),
    _command(
        MessageType.ACL_TOKEN_DELETE, acl.ACLTokenBatchDeleteRequest, token_ids=st.lists(_NAME)
    ),
)


def _world() -> Fsm:
    """Returns a state with some rows in the tables that commands change."""
    fsm = Fsm()
    commands: list[tuple[MessageType, object]] = []
    for node, name, behavior in (("n1", "1", "release"), ("n2", "2", "delete")):
        service = NodeService(id="a", service="a", tags=["a"])
        session = Session(id=f"s{name}", node=node, node_checks=["node"], behavior=behavior)
        query = PreparedQuery(id=name, name=name, session=session.id)
        commands += [
            (MessageType.REGISTER, _registration(node, "", service, "passing")),
            (MessageType.SESSION, SessionRequest(op="create", session=session)),
            (
                MessageType.KVS,
                KVSRequest(op="lock", dir_ent=DirEntry.of(f"k{name}", session=session.id)),
            ),
            (MessageType.PREPARED_QUERY, PreparedQueryRequest(op="create", query=query)),
        ]
    for index, (type_, request) in enumerate(commands, start=2):
        assert not isinstance(fsm.apply(index, encode_command(type_, request)), Exception)
    return fsm


def _seen(fsm: Fsm) -> dict[str, Any]:
    """Returns a deep copy of everything that readers can see."""
    seen = {
        name: _copied(getattr(fsm.store.tables, name))
        for name in vars(Tables())
        if name not in {"instances", "node_snapshots"}
    }
    return seen | {"dump": run_to_completion(fsm.store.catalog.service_dump())[:2]}


def _copied(table: Any) -> Any:
    if isinstance(table, (dict, SortedRows)):
        return {key: _copied(row) for key, row in table.items()}
    return table


@settings(max_examples=400, deadline=None)
@given(st.lists(_COMMAND, min_size=1, max_size=8))
def test_a_refused_command_changes_nothing(commands: list[bytes]) -> None:
    fsm = _world()
    for index, command in enumerate(commands, start=20):
        before = _seen(fsm), fsm.store.version
        result = fsm.apply(index, command)
        if isinstance(result, Exception) or (isinstance(result, TxnOutcome) and result.errors):
            assert (_seen(fsm), fsm.store.version) == before


@given(st.lists(_COMMAND, min_size=1, max_size=8))
def test_a_scan_returns_the_rows_of_its_first_step(commands: list[bytes]) -> None:
    fsm = _world()
    expected = _seen(_world())["dump"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(catalog_results, "ROWS_PER_STEP", 1)
        scan = fsm.store.catalog.service_dump()
        next(scan)
    for index, command in enumerate(commands, start=20):
        fsm.apply(index, command)
    assert run_to_completion(scan)[:2] == expected


@settings(max_examples=400, deadline=None)
@given(st.lists(_COMMAND, min_size=1, max_size=8))
def test_the_snapshot_of_every_state_can_be_restored(commands: list[bytes]) -> None:
    original = _world()
    restored = Fsm()
    for index, command in enumerate(commands, start=20):
        original.apply(index, command)
    restored.restore(list(original.snapshot()))
    assert _checks(restored) == _checks(original)


def _checks(fsm: Fsm) -> set[tuple[str, str]]:
    groups = fsm.store.tables.checks.values()
    return {(check.node, check.check_id) for group in groups for check in group.values()}
