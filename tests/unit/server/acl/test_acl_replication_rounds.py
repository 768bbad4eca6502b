"""Replication of ACLs: what differs, in which batches, and what is refused."""

import asyncio
import logging
from copy import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.compat.releases import CONSUL_1_16
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import ZERO_TIME, raw_time
from proconsul.domain.log.messages import MessageType
from proconsul.federation.sync.lists import acls as acl
from proconsul.federation.sync.lists.acl_kinds import (
    ReplicatedPolicies,
    ReplicatedRoles,
    ReplicatedTokens,
)
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import RateLimiter
from proconsul.server.acl.batches import BATCH_BYTES, batches
from proconsul.server.replication.replicator import (
    RateLimits,
    ReplicationSource,
    ReplicationStatus,
    RoundProgress,
)
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.acl_in_memory import AclInMemory

_hashes = st.binary(min_size=1, max_size=2)
_rows = st.dictionaries(st.sampled_from("abcdef"), _hashes)


def _id(number: int) -> str:
    return f"aaaaaaaa-0000-0000-0000-{number:012d}"


@given(_rows, _rows)
def test_the_difference_makes_them_equal(ours: dict[str, bytes], theirs: dict[str, bytes]) -> None:
    found = run_to_completion(acl.difference(ours.items(), theirs.items()))
    result = {key: digest for key, digest in ours.items() if key not in found.deletes}
    result.update({key: theirs[key] for key in found.upserts})
    assert result == theirs
    assert all(ours.get(key) != theirs[key] for key in found.upserts)


def test_rows_without_an_id_are_not_compared() -> None:
    assert run_to_completion(acl.difference([("a", 1), ("", 2)], [("a", 9), ("", 3)])) == (
        [],
        ["a"],
    )


@given(st.lists(st.integers(1, BATCH_BYTES), max_size=20))
def test_batches_hold_all_in_order_and_none_too_much(sizes: list[int]) -> None:
    parts = list(batches(sizes, lambda size: size))
    assert [size for part in parts for size in part] == sizes
    assert all(sum(part[:-1]) < BATCH_BYTES for part in parts)


class Secondary(AclInMemory):
    """A server whose primary is a response per method."""

    def __init__(self, *, redacted: bool = False) -> None:
        super().__init__("dc2")
        self.redacted = redacted
        self.calls: list[tuple[str, Any]] = []
        self.policies: list[t.ACLPolicy] = []
        self.tokens: list[t.ACLToken] = []
        self.primary_index = 7
        self.server.call_datacenter = self.call
        self.server.primary.source = lambda: ReplicationSource(
            self.server.config.replication_token, self.server.primary_appeared
        )
        self.rows = self.system.rows

    async def call(self, method: Method, _datacenter: str, request: Any) -> Any:
        self.calls.append((method, request))
        index: dict[str, Any] = {"index": self.primary_index}
        if request.min_query_index >= self.primary_index:
            await asyncio.Event().wait()
        match method:
            case methods.ACL_POLICY_LIST:
                stubs = [t.stub_of(row, t.ACLPolicyListStub) for row in self.policies]
                return r.ACLPolicyListResponse(policies=stubs or None, **index)
            case methods.ACL_POLICY_BATCH_READ:
                rows = [row for row in self.policies if row.id in request.policy_ids]
                return r.ACLPolicyBatchResponse(policies=rows or None, **index)
            case methods.ACL_TOKEN_LIST:
                return r.ACLTokenListResponse(
                    tokens=[t.stub_of(row, t.ACLTokenListStub) for row in self.tokens], **index
                )
            case methods.ACL_TOKEN_BATCH_READ:
                return r.ACLTokenBatchResponse(tokens=self.tokens, redacted=self.redacted, **index)
            case _:
                return r.ACLRoleListResponse(roles=None, **index)


def _policy(number: int, **fields: Any) -> t.ACLPolicy:
    row = t.ACLPolicy(id=_id(number), name=f"p{number}", modify_index=5, **fields)
    return row.hashed()


async def _rounds(secondary: Secondary, until: Any) -> acl.AclReplication:
    limits = RateLimits(rounds_per_s=1000, applies_per_s=1000)
    replication = acl.AclReplication(secondary.server, lambda: 1_600_000_000.4, limits)
    loops = [asyncio.ensure_future(loop.run()) for loop in replication.loops.values()]
    try:
        async with asyncio.timeout(30):
            while not until(replication):  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        assert replication.status().running
    finally:
        for loop in loops:
            loop.cancel()
        await asyncio.wait(loops)
    return replication


async def test_rounds_copy_and_the_status_says_up_to_where() -> None:
    secondary = Secondary()
    secondary.policies = [_policy(1, rules="x"), _policy(2)]
    secondary.tokens = [
        t.ACLToken(accessor_id=_id(9), secret_id="s", policies=[t.ACLLink(_id(1))]).hashed()
    ]
    old = r.ACLPolicyBatchSetRequest([_policy(3)])
    await secondary.server.apply(MessageType.ACL_POLICY_SET, old)
    replication = await _rounds(
        secondary,
        lambda all_: all(loop.status.committed_index for loop in all_.loops.values()),
    )
    assert [row.name for row in run_to_completion(secondary.rows.all(POLICIES)).value] == [
        "p1",
        "p2",
    ]
    token = secondary.rows.token_by_secret("s").value
    assert token is not None
    assert token.policies == [t.ACLLink(_id(1), "p1")]
    assert all(request.token == "replication" for _, request in secondary.calls)
    status = replication.status()
    assert (status.replicated_index, status.replicated_role_index) == (7, 7)
    assert (status.replicated_token_index, status.replication_type) == (7, "tokens")
    assert status.raw_last_success == raw_time(1_600_000_000 * 1_000_000_000)
    assert (status.raw_last_error, status.running) == (ZERO_TIME, False)


async def test_hidden_secrets_are_never_committed() -> None:
    secondary = Secondary(redacted=True)
    secondary.tokens = [t.ACLToken(accessor_id=_id(9), secret_id=t.REDACTED).hashed()]
    replication = await _rounds(secondary, lambda all_: all_.loops["token"].status.failures > 0)
    assert "does not grant acl:write" in replication.loops["token"].status.last_error
    assert run_to_completion(secondary.rows.tokens(local=True, global_=True)).value == []
    assert replication.status().raw_last_error != ZERO_TIME


async def test_a_missing_token_is_reported_and_nothing_is_requested() -> None:
    secondary = Secondary()
    secondary.replication_token = ""
    replication = await _rounds(secondary, lambda all_: all_.loops["role"].status.failures)
    assert "no replication token is set" in replication.loops["role"].status.problem.reason
    assert secondary.calls == []


def _progress() -> RoundProgress:
    return RoundProgress(ReplicationStatus(), RateLimiter(100.0, 10), logging.getLogger())


async def test_policies_that_change_names_with_each_other_are_followed() -> None:
    """Neither could be written before the other: the round would fail for ever."""
    secondary = Secondary()
    policies = acl.AclReplica(secondary.server, ReplicatedPolicies(secondary.server))
    one, two = (
        t.ACLPolicy(id=_id(n), name=f"p{n}", rules=f"# {n}", modify_index=5) for n in (1, 2)
    )
    for rows in ([one, two], [replace(one, name="P2"), replace(two, name="p1")]):
        secondary.policies = [row.hashed() for row in rows]
        await policies.commit((await policies.fetch(0, "token"))[1], 0, _progress())
        found = run_to_completion(secondary.rows.all(POLICIES)).value
        assert [(row.id, row.name, row.rules) for row in found] == [
            (row.id, row.name, row.rules) for row in secondary.policies
        ]
        assert [row.raw_hash for row in found] == [row.raw_hash for row in secondary.policies]


async def test_a_role_takes_the_name_of_another() -> None:
    secondary = Secondary()
    roles = acl.AclReplica(secondary.server, ReplicatedRoles(secondary.server))
    before = [t.ACLRole(id=_id(n), name=f"r{n}", modify_index=5).hashed() for n in (1, 2)]
    after = [replace(before[0], name="r2").hashed(), replace(before[1], name="r3").hashed()]
    for rows in (before, after):
        await roles.commit(acl.AclChanges([], rows), 0, _progress())
        assert [row.name for row in run_to_completion(secondary.rows.all(ROLES)).value] == [
            r.name for r in rows
        ]


async def test_the_end_of_a_term_does_not_stop_the_next_one() -> None:
    secondary = Secondary()
    replication = acl.AclReplication(secondary.server)
    loop = replication.loops["policy"]
    old = asyncio.ensure_future(loop.run())
    await asyncio.sleep(0)
    new = asyncio.ensure_future(loop.run())
    await asyncio.sleep(0)
    old.cancel()
    await asyncio.wait([old])
    assert replication.status().running
    new.cancel()
    await asyncio.wait([new])
    assert not replication.status().running


async def test_the_status_has_the_message_of_the_last_error() -> None:
    """Consul #10612."""
    secondary = Secondary(redacted=True)
    secondary.tokens = [t.ACLToken(accessor_id=_id(1), secret_id="s").hashed()]
    replication = await _rounds(secondary, lambda each: each.status().last_error_message)
    assert "acl:write" in replication.status().last_error_message


async def test_a_redacted_secret_is_not_copied_even_if_the_primary_does_not_flag_it() -> None:
    secondary = Secondary()
    secondary.tokens = [t.ACLToken(accessor_id=_id(1), secret_id=t.REDACTED)]
    with pytest.raises(ProconsulError, match="unredacted"):
        await ReplicatedTokens(secondary.server).whole([_id(1)], (), "replication")


def test_a_policy_with_the_same_hash_differs_by_its_datacenters() -> None:
    version = ReplicatedPolicies(Secondary().server).version
    everywhere, empty, confined = (
        replace(_policy(1), datacenters=names) for names in (None, [], ["dc1"])
    )
    assert version(everywhere) == version(empty) != version(confined)


def test_a_role_with_the_same_hash_differs_by_its_identities() -> None:
    version = ReplicatedRoles(Secondary().server).version
    role = t.ACLRole(_id(1), "role")
    assert version(role) != version(replace(role, service_identities=[t.ACLServiceIdentity("web")]))


def test_a_role_with_the_same_hash_differs_by_its_links_but_not_by_empty_lists() -> None:
    version = ReplicatedRoles(Secondary().server).version
    role = t.ACLRole(_id(1), "role")
    assert version(role) == version(replace(role, policies=[], service_identities=[]))
    assert version(role) != version(replace(role, policies=[t.ACLLink(_id(2))]))


async def test_a_token_that_is_deleted_before_it_is_read_is_left_out() -> None:
    secondary: Any = Secondary()
    secondary.tokens = None
    assert not await ReplicatedTokens(secondary.server).whole([_id(1)], (), "replication")


async def test_a_primary_may_send_null_for_an_empty_list_of_policies() -> None:
    secondary = Secondary()
    policies = ReplicatedPolicies(secondary.server)
    assert await policies.listed(0, "replication") == (7, ())
    assert await policies.whole([_id(1)], (), "replication") == []


def test_a_token_with_an_empty_name_equals_one_without_a_name() -> None:
    version = ReplicatedTokens(Secondary().server).version
    assert version(t.ACLToken(name="")) == version(t.ACLToken()) != version(t.ACLToken(name="a"))


@pytest.mark.parametrize(
    ("fields", "warnings"),
    [
        ({}, 0),
        ({"name": "a"}, 1),
        ({"rules": "#"}, 1),
        ({"templated_policies": [t.ACLTemplatedPolicy("builtin/dns")]}, 1),
    ],
)
def test_beside_consul_a_warning_appears_only_if_a_token_loses_a_field(
    fields: dict[str, Any], warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    server = Secondary().server
    server.run_beside(CONSUL_1_16)
    _, command = ReplicatedTokens(server).commands.upsert([t.ACLToken(**fields)])
    assert command.tokens == [t.ACLToken()]
    assert len(caplog.records) == warnings


async def test_a_policy_that_keeps_its_name_is_not_renamed_in_between() -> None:
    server = Secondary().server
    await server.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([_policy(1)]))
    assert ReplicatedPolicies(server).commands.displaced([_policy(1, rules="# new")]) == []
