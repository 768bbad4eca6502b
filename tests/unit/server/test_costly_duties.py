"""The leader's duties, replication and the CA take short steps, however many and large their rows are."""

from __future__ import annotations

import asyncio
import random
import uuid
from typing import Any

import pytest
from acl_in_memory import AclInMemory
from authority_support import made_primary, run
from busiest_turn import Lines
from endpoint_support import ServerInMemory
from msgspec.structs import replace
from secondary_support import Secondary

from proconsul.domain import catalog as c
from proconsul.domain import federation as f
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import encode
from proconsul.domain.config_entries import kinds
from proconsul.domain.errors import DomainError
from proconsul.domain.kv import DirEntry
from proconsul.domain.messages import MessageType
from proconsul.domain.txn import TxnCheckOp, TxnKVOp, TxnOp, TxnRequest
from proconsul.federation import anti_entropy
from proconsul.federation.locator import GatewayLocator
from proconsul.pki import certificates
from proconsul.server.acl import leader
from proconsul.server.acl.replicated import Policies, Tokens
from proconsul.server.ca.provider import CaError
from proconsul.server.config_entries.replication import in_order
from proconsul.server.kv.leader import LockDelays
from proconsul.server.reads import RequestError

LINES_MAX = 2000
"""The most lines of Python in one step. The rows of each test need several times as many."""


def test_a_rotation_is_refused_until_an_old_root_is_removed() -> None:
    async def test() -> None:
        primary = await made_primary()
        for _ in range(63):
            await primary.rotate()
        with pytest.raises(CaError, match="at most 64 roots"):
            await primary.rotate()
        assert len(primary.store.tables.ca_provider_states) == 1
        await primary.leaf()
        primary.now_ns += 7 * 24 * 3600 * 10**9
        await primary.ca.prune()
        await primary.rotate()
        assert len(primary.root_ids) == 2

    run(test())


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"SkipValidate": True, "PrivateKeyBits": 100_000}, "at most 8192 are allowed"),
        ({"Other": [1] * 2000}, "more than 1024 values"),
        ({"İ" * 200_000: 1}, "characters are too many"),
    ],
)
def test_costly_settings_of_the_ca_are_refused(settings: dict[str, Any], text: str) -> None:
    async def test() -> None:
        with pytest.raises(CaError, match=text):
            await (await made_primary()).rotate(**settings)

    run(test())


def test_a_huge_key_is_refused_before_anything_is_signed_with_it() -> None:
    key: Any = type("Key", (), {"key_size": 16_384})()
    with pytest.raises(certificates.CertificateError, match="has 16384 bits, at most 8192"):
        certificates.check_key(key)


def test_known_datacenters_may_change_when_no_more_are_admitted() -> None:
    server = ServerInMemory()

    def write(name: str, op: str = f.FEDERATION_UPSERT) -> None:
        request = f.FederationStateRequest(op=op, state=f.FederationState(name))
        server.call("FederationState.Apply", request)

    with pytest.raises(RequestError, match="Datacenter: 2000 characters"):
        write("x" * 2000)
    for number in (*range(1024), 0):
        write(f"dc{number}")
    with pytest.raises(RequestError, match="1024 datacenters have a federation state already"):
        write("another")
    write("dc7", f.FEDERATION_DELETE)
    write("another")


@pytest.mark.parametrize(
    "op",
    [
        TxnOp(kv=TxnKVOp("set", DirEntry.of("k" * (2 << 20), b""))),
        TxnOp(check=TxnCheckOp("set", c.HealthCheck(check_id="c", output="x" * (2 << 20)))),
    ],
    ids=["a key", "the output of a check"],
)
def test_no_transaction_stores_a_text_that_would_spoil_a_backup(op: TxnOp) -> None:
    (error,) = ServerInMemory().call("Txn.Apply", TxnRequest(ops=[op])).errors
    assert "characters are too many, at most 1048576" in error.what


def test_datacenters_without_gateways_are_located_in_steps() -> None:
    states = [f.FederationState(f"dc{number}") for number in range(300)]
    steps = GatewayLocator("dc1", "dc1", random.Random(0)).update(states)
    assert Lines().busiest_step(steps) < LINES_MAX


def test_the_checks_of_a_gateway_are_compared_in_steps() -> None:
    checks = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(5000)]
    gateways = [c.CheckServiceNode(checks=checks)]
    state = f.FederationState("dc1", gateways)
    assert Lines().busiest_step(anti_entropy.are_same(gateways, gateways)) < LINES_MAX
    assert Lines().busiest_step(state.compared_with(state)) < LINES_MAX
    assert anti_entropy.are_same(gateways, [c.CheckServiceNode(checks=checks[::-1])])
    failing = [c.CheckServiceNode(checks=[*checks[:-1], replace(checks[-1], status=c.CRITICAL)])]
    assert not anti_entropy.are_same(gateways, failing)
    assert not state.compared_with(f.FederationState("dc1", failing))


def test_gateways_that_cannot_fit_into_a_request_are_not_encoded_to_their_end() -> None:
    gateways = [c.CheckServiceNode(checks=[c.HealthCheck(output="x" * 1_000_000)] * 8)] * 512
    no_server: Any = None
    publishing = anti_entropy.FederationStateAntiEntropy(no_server, int)
    with pytest.raises(DomainError, match="remove checks from their nodes"):
        asyncio.run(publishing._publish(gateways))


def test_config_entries_are_put_in_order_in_steps() -> None:
    entries = [kinds.ServiceConfigEntry(kind=kinds.SERVICE_DEFAULTS, name="web")] * 5000
    assert sum(1 for _ in in_order(entries)) >= 5000 // 64
    assert in_order(entries) == entries


@pytest.mark.parametrize("kind", [Policies, Tokens])
def test_a_secondary_requests_many_changed_rows_in_parts(kind: Any) -> None:
    answers = {
        "ACL.PolicyBatchRead": r.ACLPolicyBatchResponse(policies=[t.ACLPolicy()]),
        "ACL.TokenBatchRead": r.ACLTokenBatchResponse(tokens=[t.ACLToken()]),
    }
    server: Any = Secondary(answers=answers)
    ids = list(map(str, range(10_000)))
    assert len(asyncio.run(kind(server).whole(ids, (), "token"))) == 3
    parts = [getattr(asked, "policy_ids", None) or asked.accessor_ids for _, asked in server.asked]
    assert [each for part in parts for each in part] == ids


def test_old_tokens_with_long_rules_are_upgraded_in_small_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leader, "ROUND_S", 0.001)
    acls, sizes = AclInMemory(), list[int]()
    apply = acls.server.apply

    async def measured(type_: MessageType, request: Any) -> Any:
        sizes.append(len(encode(request)))
        return await apply(type_, request)

    async def test() -> None:
        for _ in range(10):
            acl = ACL(id=str(uuid.uuid4()), type=t.TYPE_CLIENT, rules="#" * 100_000)
            await apply(MessageType.ACL, r.ACLRequest(op="set", acl=acl))
        acls.server.apply = measured
        upgrading = asyncio.ensure_future(leader.leader_routines(acls.system)["acl-upgrade"]())
        while acls.system.rows.tokens_to_upgrade(1).value:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        upgrading.cancel()

    run(test())
    assert max(sizes) < 200_000


def test_a_new_lock_delay_never_looks_through_all_others() -> None:
    delays, lines = LockDelays(lambda: 0.0), Lines()

    def begin_all() -> Any:
        for number in range(5000):
            yield delays.begin([str(number)], 10**9)

    assert lines.busiest_step(begin_all()) < 100


def test_removing_an_old_lock_delay_keeps_a_later_one_of_the_same_key() -> None:
    now = [0.0]
    delays = LockDelays(lambda: now[0])
    delays.begin(["key"], 10**9)
    delays.begin(["key"], 30 * 10**9)
    now[0] = 2.0
    delays.begin(["other"], 10**9)
    assert delays.holds("key")
