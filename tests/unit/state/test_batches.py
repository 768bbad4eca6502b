"""A batch of replicated commands appears at once, also if it has several parts."""

from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLPolicy
from proconsul.domain.base import encode, raw_bytes
from proconsul.domain.kv.types import KVSRequest
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.state.fsm import Fsm
from proconsul.state.table import POLICIES
from proconsul.util.errors import WireError


def write(*names: str) -> Any:
    policies = [
        ACLPolicy(id=f"{position:08}-0000-4000-8000-{name.encode().hex():0>12}", name=name)
        for position, name in enumerate(names)
    ]
    request = r.ACLPolicyBatchSetRequest(policies)
    return raw_bytes(encode_command(MessageType.ACL_POLICY_SET, request))


def apply(fsm: Fsm, part: BatchPart, term: int = 1) -> object:
    return fsm.apply(10 + part.sequence, encode_command(MessageType.BATCH, part), term=term)


def names(fsm: Fsm) -> list[str]:
    return [policy.name for policy in POLICIES.rows(fsm.store.tables).values()]


@pytest.mark.parametrize(("last_term", "expected"), [(1, ["a", "b"]), (2, [])])
def test_parts_outlast_a_snapshot_but_not_their_term(last_term: int, expected: list[str]) -> None:
    fsm = Fsm()
    apply(fsm, BatchPart(7, 0, 2, commands=[write("a")]))
    restored = Fsm()
    restored.restore(fsm.snapshot())
    assert names(restored) == []
    apply(restored, BatchPart(7, 1, 2, commands=[write("b")]), last_term)
    assert names(restored) == expected


def test_a_refused_command_is_left_out_completely() -> None:
    fsm = Fsm()
    result = apply(fsm, BatchPart(commands=[write("a"), write("b", "a"), write("c")]))
    assert result == {1: 'A policy with name "a" already exists'}
    assert names(fsm) == ["a", "c"]


@pytest.mark.parametrize(
    "command",
    [b"", encode_command(MessageType.KVS, KVSRequest()), bytes((MessageType.ACL_POLICY_SET, 1))],
)
def test_no_leader_proposes_a_batch_that_a_server_could_not_apply(command: bytes) -> None:
    with pytest.raises(WireError):
        check_command(MessageType.BATCH, encode(BatchPart(commands=[raw_bytes(command)])))
