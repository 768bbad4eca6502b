"""Leader routines, replication and the CA bound the size of what they write."""

import asyncio
import uuid
from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.federation import states as f
from proconsul.domain.log.messages import MessageType
from proconsul.federation.states import anti_entropy
from proconsul.federation.sync.lists.acl_kinds import ReplicatedPolicies, ReplicatedTokens
from proconsul.mesh.ca.provider import CaError
from proconsul.pki import certificates
from proconsul.rpc import methods
from proconsul.server.acl import leader
from proconsul.server.kv.leader import LockDelays
from tests.support.acl_in_memory import AclInMemory
from tests.support.authority_support import made_primary
from tests.support.secondary_support import Secondary

pytestmark = pytest.mark.deadline(20)


async def test_a_rotation_is_refused_until_an_old_root_is_removed() -> None:
    primary = await made_primary()
    for _ in range(63):
        await primary.rotate()
    with pytest.raises(CaError, match="at most 64 roots"):
        await primary.rotate()
    assert len(primary.store.tables.ca_provider_states) == 1
    await primary.leaf()
    primary.now_ns += 7 * 24 * 3600 * 10**9
    await primary.ca.prune(primary.believed_clock())
    await primary.rotate()
    assert len(primary.root_ids) == 2


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"SkipValidate": True, "PrivateKeyBits": 100_000}, "at most 8192 are allowed"),
        ({"Other": [1] * 200_000}, "characters are too many"),
        ({"İ" * 200_000: 1}, "characters are too many"),
    ],
)
async def test_costly_settings_of_the_ca_are_refused(settings: dict[str, Any], text: str) -> None:
    with pytest.raises(CaError, match=text):
        await (await made_primary()).rotate(**settings)


def test_a_huge_key_is_refused_before_anything_is_signed_with_it() -> None:
    key: Any = type("Key", (), {"key_size": 16_384})()
    with pytest.raises(certificates.CertificateError, match="has 16384 bits, at most 8192"):
        certificates.check_key(key)


def test_the_checks_of_a_gateway_are_compared_by_their_status() -> None:
    checks = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(5000)]
    gateways = [c.CheckServiceNode(checks=checks)]
    state = f.FederationState("dc1", gateways)
    assert anti_entropy.are_same(gateways, [c.CheckServiceNode(checks=checks[::-1])])
    failing = [c.CheckServiceNode(checks=[*checks[:-1], replace(checks[-1], status=c.CRITICAL)])]
    assert not anti_entropy.are_same(gateways, failing)
    assert not state.compared_with(f.FederationState("dc1", failing))


async def test_gateways_that_cannot_fit_into_a_request_are_not_encoded_to_their_end() -> None:
    gateways = [c.CheckServiceNode(checks=[c.HealthCheck(output="x" * 1_000_000)] * 8)] * 512
    no_server: Any = None
    publishing = anti_entropy.FederationStateAntiEntropy(no_server)
    with pytest.raises(DomainError, match="remove checks from their nodes"):
        await publishing._publish(gateways)


@pytest.mark.parametrize("kind", [ReplicatedPolicies, ReplicatedTokens])
async def test_a_secondary_requests_many_changed_rows_in_parts(kind: Any) -> None:
    responses = {
        methods.ACL_POLICY_BATCH_READ: r.ACLPolicyBatchResponse(policies=[t.ACLPolicy()]),
        methods.ACL_TOKEN_BATCH_READ: r.ACLTokenBatchResponse(tokens=[t.ACLToken()]),
    }
    server: Any = Secondary(responses=responses)
    ids = list(map(str, range(10_000)))
    assert len(await kind(server).whole(ids, (), "token")) == 3
    parts = [
        getattr(request, "policy_ids", None) or request.accessor_ids
        for _, request in server.requests
    ]
    assert [each for part in parts for each in part] == ids


async def test_old_tokens_with_long_rules_are_upgraded_in_small_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leader, "ROUND_S", 0.001)
    acls = AclInMemory()
    sizes: list[int] = []
    apply = acls.server.apply

    async def measured(type_: MessageType, request: Any) -> Any:
        sizes.append(len(encode(request)))
        return await apply(type_, request)

    for _ in range(10):
        acl = ACL(id=str(uuid.uuid4()), type=t.TYPE_CLIENT, rules="#" * 100_000)
        await apply(MessageType.ACL, r.ACLRequest(op="set", acl=acl))
    acls.server.apply = measured
    upgrading = asyncio.ensure_future(
        leader.leader_routines(acls.system, is_primary=True)["acl-upgrade"]()
    )
    while acls.system.rows.tokens_to_upgrade(1).value:  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    upgrading.cancel()
    assert max(sizes) < 200_000


def test_removing_an_old_lock_delay_keeps_a_later_one_of_the_same_key() -> None:
    now = [0.0]
    delays = LockDelays(lambda: now[0])
    delays.begin(["key"], 10**9)
    delays.begin(["key"], 30 * 10**9)
    now[0] = 2.0
    delays.begin(["other"], 10**9)
    assert delays.holds("key")
