"""Which calls a server withholds while its state may be superseded."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.requests import ACLAuthMethodBatchSetRequest
from proconsul.domain.acl.types import ACLAuthMethod
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.types import SERF_CHECK_ID, HealthCheck, RegisterRequest
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS, Generation
from proconsul.domain.federation.pruning import tombstones_for
from proconsul.domain.federation.recovery import RECOVERY, Recovery
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.operator.lineage import Lineage
from proconsul.enrolment.invitations import record_gap
from proconsul.federation.membership.condition import CONFIRM_S, ConditionObserver
from proconsul.federation.membership.recovery import SnapshotRecovery
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.gate import CallGate
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from tests.support.listed_machines import leader_with
from tests.support.trust_values import machine, revocation

pytestmark = pytest.mark.virtual_time

OWN = machine("s1", "dc1")
REMOTE = machine("s3")
WEB = machine("web", "dc1", "client")
NEW = machine("new", "dc1")
LINEAGE = Lineage("cluster")
SUCCESSOR = Generation("dc1", "new", NEW.key_id, LINEAGE.successor("next", 2, 1000))


@asynccontextmanager
async def running_gate(server: Any, *heard: str) -> AsyncIterator[CallGate]:
    """Yields the gate of a server that has exchanged the record with the datacenters `heard`."""
    raft = mock.Mock(is_leader=server.is_leader, lineage=LINEAGE, last_term=2)
    exchange = mock.AsyncMock(exchanged_at=dict.fromkeys(heard, 0))
    observer = ConditionObserver(server, raft, lambda: server.is_leader, heard, set)
    recovery = SnapshotRecovery(server, mock.Mock(), exchange).subsystem()
    async with TaskScope("gate") as scope:
        for name, run in {**observer.subsystem().loops, **recovery.leader_routines}.items():
            _ = scope.spawn(name, run())
        await asyncio.sleep(1)
        yield CallGate(observer, server, 7.0)


def serves(gate: CallGate, method: Method, node: str = "") -> bool:
    try:
        if node:
            gate.receive(method, PeerInfo(("10.0.0.1", 1), key_id=f"key-{node}"))
        gate.handle_now(method)
    except NoLeaderError, PermissionDeniedError:
        return False
    return True


@pytest.mark.parametrize(
    ("known", "is_leader", "heard", "at_first", "later"),
    [
        ([], True, [], True, True),
        ([REMOTE], True, [], False, True),
        ([REMOTE], True, ["dc1"], False, True),
        ([REMOTE], True, ["dc3"], True, True),
        ([REMOTE], False, [], True, True),
        ([REMOTE, revocation(OWN)], True, ["dc3"], False, False),
    ],
)
async def test_a_leader_that_may_be_replaced_accepts_no_write_that_would_be_lost(
    known: list[Row], is_leader: bool, heard: list[str], at_first: bool, later: bool
) -> None:
    server = await leader_with(UNLISTED_KEYS, OWN, *known)
    server.raft.is_leader = is_leader
    async with running_gate(server, *heard) as gate:
        assert serves(gate, methods.CONNECT_CA_SIGN)
        assert serves(gate, methods.KVS_APPLY) is at_first
        await asyncio.sleep(CONFIRM_S)
        assert serves(gate, methods.KVS_APPLY) is later


@pytest.mark.parametrize("news", [SUCCESSOR, revocation(OWN)], ids=["successor", "revocation"])
async def test_a_leader_refuses_the_first_write_after_the_news_of_its_replacement(
    news: Row,
) -> None:
    server = await leader_with(UNLISTED_KEYS, OWN, NEW, REMOTE)
    async with running_gate(server, "dc3") as gate:
        assert serves(gate, methods.KVS_APPLY)
        server.membership.learn(Membership.of(news))
        assert not serves(gate, methods.KVS_APPLY)


@pytest.mark.parametrize(
    ("method", "body", "waits"),
    [
        (methods.CATALOG_REGISTER, {"Node": "WEB"}, False),
        (methods.CATALOG_REGISTER, {"Node": "unlisted"}, False),
        (methods.CATALOG_REGISTER, {"Node": "pods", "Service": {"Kind": "mesh-gateway"}}, False),
        (methods.CATALOG_REGISTER, {"Node": "rds", "Service": {"Service": "db"}}, True),
        (methods.CATALOG_REGISTER, {"Node": REMOTE.node}, True),
        (methods.CATALOG_DEREGISTER, {"Node": "web", "ServiceID": "db"}, False),
        (methods.CATALOG_DEREGISTER, {"Node": "rds", "ServiceID": "db"}, True),
        (methods.CATALOG_DEREGISTER, {"Node": "web"}, True),
        (methods.ACL_LOGIN, {"Auth": {"AuthMethod": "my-kubernetes"}}, True),
        (methods.ACL_LOGIN, {"Auth": {"AuthMethod": "my-jwt"}}, True),
        (methods.INVITATION_CREATE, {"Target": "dc1"}, False),
        (methods.INVITATION_CREATE, {"Target": "dc1", "Roles": ["gateway"]}, False),
        (methods.INVITATION_CREATE, {"Target": "dc1", "Roles": ["client"]}, True),
        (methods.INVITATION_CREATE, {"Target": "shop1"}, True),
        (methods.INVITATION_REDEEM, {"Applicant": {"Roles": ["gateway"]}}, False),
        (methods.INVITATION_REDEEM, {"Applicant": {"Roles": ["client"]}}, True),
        (methods.MACHINES_CLAIM_TOKENS, {}, False),
        (methods.SESSION_RENEW, {}, True),
    ],
)
async def test_only_urgent_writes_skip_the_wait_and_a_replaced_server_refuses_them(
    method: Method, body: dict[str, Any], waits: bool
) -> None:
    server = await leader_with(UNLISTED_KEYS, OWN, WEB, NEW, REMOTE)
    alive = HealthCheck(node="unlisted", check_id=SERF_CHECK_ID)
    await server.apply(MessageType.REGISTER, RegisterRequest(node="unlisted", check=alive))
    logins = [ACLAuthMethod(name=f"my-{kind}", type=kind) for kind in ("jwt", "kubernetes")]
    await server.apply(MessageType.ACL_AUTH_METHOD_SET, ACLAuthMethodBatchSetRequest(logins))
    request = decode(encode(body), method.request)
    async with running_gate(server) as gate:
        held = gate.hold(method, request, is_local=False)
        assert (held is not None) is waits
        server.membership.learn(Membership.of(SUCCESSOR))
        with pytest.raises(NoLeaderError, match="use new"):
            await (held or gate.hold(method, request, is_local=False) or asyncio.sleep(0))


async def test_the_time_without_a_quorum_does_not_shorten_the_wait() -> None:
    server = await leader_with(UNLISTED_KEYS, OWN, REMOTE)
    server.raft.is_leader = False
    async with running_gate(server) as gate:
        assert serves(gate, methods.STATUS_LEADER)
        await asyncio.sleep(2 * CONFIRM_S)
        server.raft.is_leader = True
        assert not serves(gate, methods.INTENTION_APPLY)
        await asyncio.sleep(CONFIRM_S)
        assert serves(gate, methods.INTENTION_APPLY)


async def test_a_primary_does_not_wait_for_the_first_datacenter_that_it_enrols() -> None:
    server = await leader_with(UNLISTED_KEYS, OWN)
    async with running_gate(server) as gate:
        assert serves(gate, methods.INVITATION_REDEEM)
        await server.membership.commit(REMOTE)
        assert serves(gate, methods.INTENTION_APPLY)


async def test_only_active_machines_get_the_gossip_keys() -> None:
    async with running_gate(await leader_with(OWN, WEB, revocation(WEB))) as gate:
        for node in ("s1", "web", "unlisted"):
            assert serves(gate, methods.ENROLMENT_GOSSIP_KEYS, node) is (node == "s1")


async def test_a_snapshot_serves_no_client_and_no_intention_while_copies_are_awaited() -> None:
    server = await leader_with(OWN, WEB)
    await server.put_record(RECOVERY, Recovery(("dc3",), {}, 1))
    async with running_gate(server) as gate:
        assert serves(gate, methods.CATALOG_REGISTER, "s1")
        assert serves(gate, methods.INVITATION_REDEEM)
        assert not serves(gate, methods.CATALOG_REGISTER, "web")
        assert not serves(gate, methods.INTENTION_MATCH, "s1")
        assert not serves(gate, methods.CONFIG_ENTRY_APPLY, "s1")


@pytest.mark.parametrize(
    ("enrolled_s", "heard", "is_confirmed"),
    [(99, ["dc3"], True), (99, [], False), (100, ["dc3"], False)],
)
async def test_only_a_datacenter_from_before_a_recovery_confirms_it(
    enrolled_s: int, heard: list[str], is_confirmed: bool
) -> None:
    server = await leader_with(OWN, machine("s3", enrolled_s=enrolled_s))
    await server.put_record(RECOVERY, Recovery((), {}, 100 * 10**9))
    async with running_gate(server, *heard):
        assert (server.store.metadata.get(RECOVERY).value is None) is is_confirmed


OLD = machine("s3", enrolled_s=99)
OTHER = machine("s4", "dc4", enrolled_s=99)


@pytest.mark.parametrize(
    ("known", "heard", "is_open"),
    [
        ([], [], True),
        ([OLD], [], True),
        ([OLD], ["dc3"], False),
        ([OLD, OTHER], ["dc3"], True),
        ([OLD, OTHER, Roles(removals={"dc4": 1})], ["dc3"], False),
        ([machine("s3", enrolled_s=100)], ["dc3"], True),
        ([OLD, Roles(confined={"dc3": 0})], ["dc3"], True),
        ([OLD, Generation("dc3", "s3", OLD.key_id, Lineage("", 101_000))], ["dc3"], True),
    ],
)
async def test_only_full_members_from_before_a_recovery_close_the_gap_in_the_record(
    known: list[Row], heard: list[str], is_open: bool
) -> None:
    server = await leader_with(OWN, *known)
    server.raft.lineage = Lineage("cluster", 100_000)
    async with running_gate(server, *heard):
        assert (await record_gap(server)).is_open is is_open


async def test_a_datacenter_from_between_two_recoveries_does_not_close_the_first_gap() -> None:
    server = await leader_with(OWN, machine("s3", enrolled_s=150))
    server.raft.lineage = Lineage("cluster", 100_000)
    await record_gap(server)
    server.raft.lineage = Lineage("cluster", 200_000)
    async with running_gate(server, "dc3"):
        assert (await record_gap(server)).is_open


async def test_a_revoked_leader_that_prunes_itself_still_accepts_no_write() -> None:
    server = await leader_with(UNLISTED_KEYS, OWN, revocation(OWN))
    membership = server.membership
    await membership.commit(*tombstones_for(membership.current, membership.policy, [OWN], 0))
    async with running_gate(server) as gate:
        assert not serves(gate, methods.KVS_APPLY)
