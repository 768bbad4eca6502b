"""Thousands of tokens, or of IDs in a request, are worked on in steps."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import NIL, raw_time
from proconsul.domain.log.messages import MessageType
from proconsul.federation.sync.lists.acls import difference
from proconsul.rpc.table import Call
from proconsul.server.acl.checks import rows_of_token
from proconsul.server.acl.legacy import Legacy
from proconsul.server.acl.tokens import Tokens
from proconsul.state.table import TOKENS
from proconsul.util.steps import Steps, run_to_completion
from tests.support.acl_in_memory import NOW_NS, AclInMemory
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for

IDS = [f"5a000000-0000-0000-0000-{number:012}" for number in range(2000)]
NOBODY = Call(authorizer_for(""), None)


def steps_of(steps: Steps[Any]) -> int:
    return sum(1 for _ in steps)


def _write(acl: AclInMemory, tokens: list[t.ACLToken]) -> None:
    run_blocking(acl.server.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest(tokens)))


@pytest.fixture(scope="module")
def acl() -> AclInMemory:
    acl = AclInMemory()
    token = t.ACLToken(raw_expiration_time=raw_time(NOW_NS + 1))
    _write(acl, [replace(token, accessor_id=row_id, secret_id=f"s{row_id}") for row_id in IDS])
    return acl


def test_lists_batches_and_the_comparison_with_the_primary_take_steps(acl: AclInMemory) -> None:
    rows = acl.system.rows
    for steps in (
        rows.all(TOKENS),
        rows.by_ids(TOKENS, IDS),
        difference([], [(row_id, NIL) for row_id in IDS]),
    ):
        assert steps_of(steps) > 30


def test_a_repeated_id_is_answered_once(acl: AclInMemory) -> None:
    assert (
        len(run_to_completion(acl.system.rows.by_ids(TOKENS, [IDS[0], IDS[0].upper()] * 99)).value)
        == 1
    )
    assert rows_of_token(["a"] * 28_000, {"a": "policy"}) == ["policy"]


async def test_a_caller_without_permissions_does_not_learn_whether_an_accessor_exists(
    acl: AclInMemory,
) -> None:
    async def respond(accessor: str) -> r.ACLTokenBatchResponse:
        request = r.ACLTokenBatchGetRequest(accessor_ids=[accessor])
        return await Tokens(acl.system).batch_read(request, NOBODY)

    assert await respond(IDS[0]) == await respond(IDS[0].replace("5a", "5b"))


async def test_the_rules_of_a_legacy_token_are_parsed_once() -> None:
    acl = AclInMemory()
    _write(acl, [t.ACLToken(IDS[0], "old", type="client", rules='key "a" { policy = "read" }')])
    request = r.ACLPolicyResolveLegacyRequest(acl="old")
    legacy = Legacy(acl.system)
    first = await legacy.get_policy(request, NOBODY)
    assert await legacy.get_policy(request, NOBODY) == first
    assert acl.system.resolver.parse.cache_info().misses == 1
