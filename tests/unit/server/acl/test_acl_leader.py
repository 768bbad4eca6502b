"""What the leader does for ACLs: the rows that every system has, upgrades, the end of tokens."""

import asyncio
import uuid
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import raw_bytes
from proconsul.domain.log.messages import MessageType
from proconsul.server.acl import leader as acl_leader
from proconsul.settings.acl import AclTokens
from proconsul.state.table import POLICIES, TOKENS
from proconsul.util.steps import run_to_completion
from proconsul.wire.gotime import encode_time
from tests.support.acl_in_memory import NOW_NS, AclInMemory
from tests.support.blocking import run_blocking

MASTER = "11111111-2222-3333-4444-555555555555"


class Leader(AclInMemory):
    """The ACLs of a server that leads."""

    def put(self, type_: MessageType, request: Any) -> None:
        run_blocking(self.server.apply(type_, request))

    def initialize(self) -> None:
        run_blocking(acl_leader.initialize(self.system))

    def secrets(self) -> list[str]:
        return [row.secret_id for row in run_to_completion(self.system.rows.all(TOKENS)).value]


def test_a_new_system_gets_its_rows_once() -> None:
    leader = Leader(tokens=AclTokens(master=MASTER))
    leader.initialize()
    assert leader.secrets() == [MASTER, "anonymous"]
    assert not leader.system.rows.can_bootstrap()[0]
    policy = leader.system.rows.by_id(POLICIES, t.POLICY_MANAGEMENT_ID).value
    assert policy is not None
    assert (policy.name, policy.rules) == ("global-management", t.MANAGEMENT_RULES)
    index = leader.server.index
    leader.initialize()
    assert leader.server.index == index


def test_a_later_master_token_is_no_bootstrap_and_a_policys_name_stays() -> None:
    leader = Leader()
    leader.initialize()
    old = t.ACLPolicy(id=t.POLICY_MANAGEMENT_ID, name="mine", rules=t.MANAGEMENT_RULES)
    leader.put(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([old]))
    leader.put(
        MessageType.ACL_BOOTSTRAP,
        r.ACLTokenBootstrapRequest(t.ACLToken(accessor_id=str(uuid.uuid4()), secret_id="first")),
    )
    index = leader.system.rows.can_bootstrap()[1]
    later = Leader(tokens=AclTokens(master="not-a-uuid"))
    later.server.index = leader.server.index
    later.server.fsm.restore(leader.server.fsm.snapshot())
    later.initialize()
    assert later.secrets() == ["anonymous", "first", "not-a-uuid"]
    assert later.system.rows.can_bootstrap() == (False, index)
    policy = later.system.rows.by_id(POLICIES, t.POLICY_MANAGEMENT_ID).value
    assert policy is not None
    assert policy.name == "mine"


def test_a_secondary_forgets_what_stood_for_a_hidden_secret() -> None:
    leader = Leader("dc2")
    bad = t.ACLToken(accessor_id=str(uuid.uuid4()), secret_id=t.REDACTED)
    leader.put(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([bad]))
    leader.initialize()
    assert leader.secrets() == []


def test_old_tokens_get_accessors() -> None:
    client = t.ACLToken(secret_id="s", type=t.TYPE_CLIENT, rules="x")
    assert (
        acl_leader.upgraded(client, "a")
        == t.ACLToken(accessor_id="a", secret_id="s", type=t.TYPE_CLIENT, rules="x").hashed()
    )
    management = t.ACLToken(secret_id="m", type=t.TYPE_MANAGEMENT)
    assert acl_leader.upgraded(management, "a").policies == [t.ACLLink(t.POLICY_MANAGEMENT_ID)]
    anonymous = t.ACLToken(secret_id="anonymous", type=t.TYPE_CLIENT)
    assert acl_leader.upgraded(anonymous, "a").accessor_id == t.TOKEN_ANONYMOUS_ID


@pytest.mark.parametrize("primary", [True, False])
async def test_loops_upgrade_and_delete(primary: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acl_leader, "ROUND_S", 0.001)
    monkeypatch.setattr("proconsul.server.acl.reaper.ROUND_S", 0.001)
    leader = Leader("dc1" if primary else "dc2")
    leader.initialize()
    ended = raw_bytes(encode_time(NOW_NS - 1))
    rows = [
        t.ACLToken(
            accessor_id=str(uuid.uuid4()), secret_id=secret, local=secret == "local",
            raw_create_time=ended, raw_expiration_time=ended,
        )
        for secret in ("local", "global")
    ]  # fmt: skip
    leader.put(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest(rows))
    legacy = ACL(id="old", type=t.TYPE_CLIENT)
    leader.put(MessageType.ACL, r.ACLRequest(op="set", acl=legacy))
    expected = ["anonymous", "old"] if primary else ["global", "old"]
    leader_routines = acl_leader.leader_routines(leader.system, is_primary=leader.system.is_primary)
    started = [asyncio.ensure_future(loop()) for loop in leader_routines.values()]
    try:
        async with asyncio.timeout(30):
            while leader.secrets() != expected or (  # noqa: ASYNC110
                primary and leader.system.rows.tokens_to_upgrade(1).value
            ):
                await asyncio.sleep(0.001)
    finally:
        for task in started:
            task.cancel()
        await asyncio.wait(started)
    assert "local" in leader.forgotten
