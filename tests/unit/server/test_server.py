import asyncio
import uuid
from copy import replace
from functools import partial
from pathlib import Path

import pytest

from proconsul.app import server as server_module
from proconsul.app.server import Server
from proconsul.cluster import pools
from proconsul.cluster.pools import GossipSettings
from proconsul.domain import errors
from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.kv import types as kv
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.gossip.targets import JoinError
from proconsul.raft.core.membership import voters
from proconsul.rpc import methods
from proconsul.server import context
from proconsul.server.kv import leader as kv_leader
from proconsul.server.leadership import leader as leader_module
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError, ProconsulError
from tests.support.scheduling import one_step_at_a_time, use_clock
from tests.support.server_support import client, gossip, identity, running, server_config, statuses
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(90)


OTHER_ID = "abcd0001-0000-4000-8000-000000000000"


@pytest.fixture(autouse=True)
def _quick_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "LEAVE_PROPAGATE_S", 0.2)


def _put(key: str, value: bytes = b"v") -> kv.KVSRequest:
    entry = kv.DirEntry.of(key, value)
    return kv.KVSRequest(datacenter="dc1", op=kv.KV_SET, dir_ent=entry)


def _get(key: str, **options: object) -> kv.KeyRequest:
    return kv.KeyRequest(datacenter="dc1", key=key, **options)  # type: ignore[arg-type]


def _leader(servers: list[Server]) -> Server | None:
    return next((s for s in servers if s.is_leader and s.ready_for_consistent_reads), None)


async def test_a_server_alone_leads_registers_itself_and_responds() -> None:
    server = Server(server_config("s1", connect_enabled=True), Metrics())
    async with running(server):
        await until(lambda: statuses(server, "s1").get("serfHealth") == c.PASSING)
        services = server.store.catalog.node_services("s1").value
        assert services is not None
        assert services.services is not None
        assert services.services["consul"].port == server.config.addresses.rpc_bind[1]
        await server.call(methods.KVS_APPLY, _put("a"))
        response = await server.call(methods.KVS_GET, _get("a", require_consistent=True))
        assert response.entries[0].key == "a"
        assert response.known_leader
        assert response.last_contact_ns == 0
        now = server.try_call(methods.KVS_GET, _get("a"))
        assert now is not None
        assert now.entries == response.entries
        assert server.try_call(methods.KVS_GET, _get("a", min_query_index=1)) is None
        assert server.store.connect.active_root().value is not None
        assert await server.call(methods.CATALOG_LIST_DATACENTERS, o.DatacentersRequest()) == [
            "dc1"
        ]
        with pytest.raises(errors.NoPathToDatacenterError):
            await server.call(methods.KVS_GET, kv.KeyRequest(datacenter="dc9", key="a"))
        assert server.stats()["consul"]["leader"] == "true"


async def test_a_command_too_large_for_the_log_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context, "COMMAND_BYTES_MAX", 1000)
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        with pytest.raises(errors.DomainError, match=r"request of \d+ bytes is too large"):
            await server.call(methods.KVS_APPLY, _put("a", b"x" * 1000))
        await server.call(methods.KVS_APPLY, _put("a"))


async def test_a_server_that_stops_ignores_members_that_change_meanwhile(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    server = Server(server_config("s1"), Metrics())
    close_port = server.port.aclose

    async def close_port_late() -> None:
        """The server's tasks have ended by now, and gossip stops next."""
        tags = {key: tag for key, tag in server.lan.local().tags.items() if key != "proconsul"}
        await server.lan.set_tags(tags | {"build": "1.16.4:abc"})
        await asyncio.sleep(0.1)
        await close_port()

    monkeypatch.setattr(server.port, "aclose", close_port_late)
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
    assert not [record for record in caplog.records if record.exc_info]


async def test_a_port_in_use_names_the_setting() -> None:
    config = server_config("s1")
    server = Server(config, Metrics())
    async with running(server):
        other = Server(replace(config, identity=server_config("s2").identity), Metrics())
        with pytest.raises(ConfigError, match=r"ports\.server: cannot listen on"):
            await other.start()
        await other.aclose()  # what never started can be closed


async def test_metrics_of_raft_rpc_and_gossip_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "MEASURE_S", 0.05)
    metrics = Metrics()
    server = Server(server_config("s1"), metrics)
    peer = client("c1")
    async with running(server, peer):
        await until(lambda: statuses(server, "c1").get("serfHealth") == c.PASSING)
        await peer.call(methods.KVS_APPLY, _put("a"))
        index = (await server.call(methods.KVS_GET, _get("a"))).index
        waiting = asyncio.ensure_future(
            server.call(methods.KVS_GET, _get("a", min_query_index=index))
        )
        await until(lambda: _gauge(metrics, "consul.rpc.queries_blocking") == 1)
        await server.call(methods.KVS_APPLY, _put("a", b"2"))
        await waiting
        await until(lambda: _gauge(metrics, "consul.rpc.queries_blocking") == 0)
        await until(lambda: "udp_received" in metrics.prometheus())
        await until(lambda: _gauge(metrics, "consul.serf.members", "alive") == 2)
        await until(lambda: _gauge(metrics, "consul.raft.applied_index"))
        counters = {
            "consul.raft.apply",
            "consul.raft.barrier",
            "consul.raft.state.leader",
            "consul.memberlist.udp.sent",
            "consul.memberlist.udp.received",
            "consul.memberlist.tcp.accept",
            "consul.serf.member.join",
            "consul.serf.events",
            "consul.rpc.request",
        }
        await until(lambda: counters <= {row["Name"] for row in metrics.summary()["Counters"]})
        samples = {
            "consul.raft.commitTime",
            "consul.raft.fsm.applyBatch",
            "consul.serf.queue.Event",
            "consul.leader.barrier",
            "consul.leader.reconcile",
            "consul.leader.reconcileMember",
            "consul.kvs.apply",
            "consul.fsm.kvs",
            "consul.fsm.register",
        }
        await until(lambda: samples <= {row["Name"] for row in metrics.summary()["Samples"]})


def _gauge(metrics: Metrics, name: str, status: str | None = None) -> float | None:
    gauges = [row for row in metrics.summary()["Gauges"] if row["Labels"].get("status") == status]
    return next((entry["Value"] for entry in gauges if entry["Name"] == name), None)


@pytest.mark.ci
async def test_clients_come_fail_and_leave() -> None:
    server = Server(server_config("s1"), Metrics())
    stays = client("c1")
    fails = client("c2")
    async with running(server, stays, fails):
        for name in ("c1", "c2"):
            await until(lambda n=name: statuses(server, n).get("serfHealth") == c.PASSING)
        await stays.call(methods.KVS_APPLY, _put("a"))
        response = await stays.call(methods.KVS_GET, _get("a"))
        assert response.entries[0].key == "a"
        waiting = asyncio.ensure_future(
            stays.call(methods.KVS_GET, _get("a", min_query_index=response.index))
        )
        await asyncio.sleep(0.05)
        await stays.call(methods.KVS_APPLY, _put("a", b"2"))
        assert (await waiting).index > response.index
        assert stays.stats()["consul"]["known_servers"] == "1"

        await fails.lan.shutdown()
        await until(lambda: statuses(server, "c2").get("serfHealth") == c.CRITICAL)
        await server.lan.force_leave("c2")
        await until(lambda: server.store.catalog.node("c2").value is None)
        await stays.leave()
        await until(lambda: server.store.catalog.node("c1").value is None)


async def test_strangers_in_the_catalog_stay_and_reaped_members_go() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        for name, check in (("external", "ping"), ("reaped", "serfHealth")):
            request = c.RegisterRequest(
                datacenter="dc1",
                node=name,
                address="192.0.2.9",
                check=c.HealthCheck(name=check, check_id=check, status=c.PASSING),
            )
            await server.call(methods.CATALOG_REGISTER, request)
        await until(lambda: server.store.catalog.node("reaped").value is None)
        assert server.store.catalog.node("external").value is not None


async def test_the_leaders_loops_survive_refused_writes_and_bugs(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(kv_leader, "GRANULARITY_S", 0.02)
    monkeypatch.setattr(kv_leader, "TTL_S", 0.05)
    monkeypatch.setattr(leader_module, "RETRY_S", 0.01)
    monkeypatch.setattr(leader_module, "LEAD_AGAIN_S", 0.01)
    server = Server(server_config("s1"), Metrics())
    apply = server.context.apply
    refusals = [3, 3]

    async def refusing(type_: object, request: object, **options: object) -> object:
        name = type(request).__name__
        if name == "TombstoneRequest" and refusals[0]:
            refusals[0] -= 1
            raise ProconsulError("not now")
        if name == "AutopilotSetConfigRequest" and refusals[1]:
            refusals[1] -= 1
            raise RuntimeError("bug") if refusals[1] == 2 else ProconsulError("refused")
        return await apply(type_, request, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(server.context, "apply", refusing)
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        await server.call(methods.KVS_APPLY, _put("a"))
        delete = kv.KVSRequest(datacenter="dc1", op=kv.KV_DELETE, dir_ent=kv.DirEntry(key="a"))
        await server.call(methods.KVS_APPLY, delete)
        await until(lambda: not server.store.tables.tombstones)
        assert refusals == [0, 0]
    assert "failed to reap tombstones" in caplog.text
    assert "RuntimeError: bug" in caplog.text


@pytest.mark.ci
async def test_three_servers_elect_forward_and_lose_their_leader(tmp_path: Path) -> None:
    names = ("s1", "s2", "s3")
    servers = [Server(server_config(n, tmp_path / n, bootstrap_expect=3), Metrics()) for n in names]
    async with running(*servers):
        await until(lambda: _leader(servers))
        leader = _leader(servers)
        assert leader is not None
        follower = next(s for s in servers if s is not leader)
        await follower.call(methods.KVS_APPLY, _put("a"))
        response = await follower.call(methods.KVS_GET, _get("a"))
        assert response.entries is not None
        # None where the response would have to wait, which is so now and then on a busy machine
        reading = partial(follower.try_call, methods.KVS_GET, _get("a", allow_stale=True))
        await until(lambda: reading() is not None)
        stale = await follower.call(methods.KVS_GET, _get("a", allow_stale=True))
        shown = leader.metrics.prometheus()
        for other in servers:
            name = f'rpc_count{{peer_id="{other.config.identity.node_id}"}}'
            assert (f"appendEntries_{name}" in shown) is (other is not leader)
        assert stale.known_leader
        with pytest.raises(ProconsulError, match="Must provide key"):
            await follower.call(methods.KVS_APPLY, _put(""))
        assert await follower.call(methods.STATUS_LEADER, o.DCSpecificRequest()) == (
            leader.views.leader_address()
        )
        peers = follower.views.peers().servers or ()
        assert {p.node for p in peers} == set(names)
        assert [p.node for p in peers if p.leader] == [leader.config.identity.node_name]
        for server in servers:
            name = server.config.identity.node_name
            await until(lambda n=name: statuses(leader, n).get("serfHealth") == c.PASSING)

        lost = leader.config.identity.node_name
        await leader.aclose()
        rest = [s for s in servers if s is not leader]
        write = asyncio.ensure_future(rest[0].call(methods.KVS_APPLY, _put("b")))
        await until(lambda: _leader(rest))
        await write  # was held until there was a leader again
        new = _leader(rest)
        assert new is not None
        await until(lambda: statuses(new, lost).get("serfHealth") == c.CRITICAL)


@pytest.mark.ci
async def test_a_server_that_leaves_is_taken_out_of_raft(tmp_path: Path) -> None:
    names = ("s1", "s2", "s3")
    servers = [Server(server_config(n, tmp_path / n, bootstrap_expect=3), Metrics()) for n in names]
    async with running(*servers):
        await until(lambda: _leader(servers))
        leader = _leader(servers)
        assert leader is not None
        gone = next(s for s in servers if s is not leader)
        await until(lambda: len(leader.views.peers().servers or ()) == 3)
        await gone.leave()
        await until(lambda: len(leader.views.peers().servers or ()) == 2)
        name = gone.config.identity.node_name
        await until(lambda: leader.store.catalog.node(name).value is None)


@pytest.mark.ci
async def test_a_server_that_returns_under_a_new_name_stays_in_raft(tmp_path: Path) -> None:
    first = Server(server_config("s1", tmp_path / "s1", bootstrap=True), Metrics())
    before = Server(server_config("old", tmp_path / "s2"), Metrics())
    node_id = before.config.identity.node_id

    def in_raft() -> bool:
        return node_id in {s.id for s in first.raft.configuration()[0].servers}

    async with running(first, before):
        await until(in_raft)
        await before.leave()
        await before.aclose()
        await until(lambda: not in_raft())
        after = Server(
            server_config("new", tmp_path / "s2", identity=identity("new", node_id=node_id)),
            Metrics(),
        )
        async with running(after):
            await after.lan.join([host_port(first.lan.local().address)])
            await until(in_raft)
            await until(lambda: statuses(first, "new").get("serfHealth") == c.PASSING)
            await first.lan.force_leave("old")
            old = next(m for m in first.lan.members() if m.name == "old")
            assert old.status is MemberStatus.LEFT
            await until(lambda: len(voters(first.raft.configuration()[0])) == 2)
            configuration = first.raft.configuration()
            await _whole_round(first)
            assert first.raft.configuration() == configuration
            assert _node_id(first, "new") == node_id

            await first.lan.force_leave("old", prune=True)  # reaps the old name
            await until(lambda: "old" not in {m.name for m in first.lan.members()})
            await _whole_round(first)
            assert first.raft.configuration() == configuration
            assert _node_id(first, "new") == node_id


@pytest.mark.ci
async def test_a_server_that_was_cloned_keeps_its_place(tmp_path: Path) -> None:
    first = Server(server_config("s1", tmp_path / "s1", bootstrap=True), Metrics())
    original = Server(server_config("s2", tmp_path / "s2"), Metrics())
    node_id = original.config.identity.node_id
    twin = identity("copy", node_id=node_id)
    copy = Server(server_config("copy", tmp_path / "s3", identity=twin), Metrics())
    async with running(first, original):
        await until(lambda: len(voters(first.raft.configuration()[0])) == 2)
        await until(lambda: statuses(first, "s2").get("serfHealth") == c.PASSING)
        configuration = first.raft.configuration()
        async with running(copy):
            with pytest.raises(ProconsulError, match="conflicting node ID"):
                await copy.lan.join([host_port(first.lan.local().address)])
            await until(lambda: "copy" in {m.name for m in first.lan.members()})
            await _whole_round(first)
            assert first.raft.configuration() == configuration
            assert _node_id(first, "s2") == node_id
            assert first.store.catalog.node("copy").value is None


async def test_members_are_not_looked_through_for_each_of_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The leader compares all members with the catalog once a minute: 5000 of them took it a minute."""
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: statuses(server, "s1").get("serfHealth") == c.PASSING)
        others = [
            Member(
                f"{status.name}{number}",
                ("192.0.2.1", number),
                {"role": "node", "dc": "dc1", "id": str(uuid.uuid4())},
                status,
            )
            for status in (MemberStatus.ALIVE, MemberStatus.FAILED, MemberStatus.LEFT)
            for number in range(50)
        ]
        request_count = iterations = 0

        def members() -> list[Member]:
            nonlocal request_count
            request_count += 1
            return others

        monkeypatch.setattr(server.lan, "members", members)
        await server.leadership.leader_routines.members._compare_all(reap=False)
        assert (
            request_count < 25
        )  # the server's other routines ask, too; each status has 50 members

        async def others_are_served() -> None:
            nonlocal iterations
            while True:
                await asyncio.sleep(0)
                iterations += 1

        one_step_at_a_time()
        serving = asyncio.ensure_future(others_are_served())
        await server.leadership.leader_routines.members._compare_all(reap=False)
        serving.cancel()
        use_clock(float)
        assert iterations
        registered = [m for m in others if server.store.catalog.node(m.name).value]
        assert {member.status for member in registered} == {MemberStatus.ALIVE}


async def test_a_client_that_lost_its_id_takes_over_its_name_before_it_was_missed() -> None:
    server = Server(server_config("s1"), Metrics())
    killed = client("c1")
    async with running(server, killed):
        await until(lambda: statuses(server, "c1").get("serfHealth") == c.PASSING)
        address = killed.lan.local().address
        await killed.aclose()
        fast = gossip("c1")
        same_place = GossipSettings(replace(fast.memberlist, advertise=address), address)
        returned = client("c1", identity=identity("c1", node_id=OTHER_ID), lan=same_place)
        async with running(returned):
            await returned.lan.join([host_port(server.lan.local().address)])
            await until(lambda: _node_id(server, "c1") == OTHER_ID)
            await until(lambda: statuses(server, "c1").get("serfHealth") == c.PASSING)


async def _whole_round(server: Server) -> None:
    """Return when the leader has compared all members with the catalog: it removes strangers last."""
    check = c.HealthCheck(name="serfHealth", check_id="serfHealth", status=c.PASSING)
    stranger = c.RegisterRequest(
        datacenter="dc1", node="stranger", address="192.0.2.9", check=check
    )
    await server.call(methods.CATALOG_REGISTER, stranger)
    await until(lambda: server.store.catalog.node("stranger").value is None)


def _node_id(server: Server, name: str) -> str:
    node = server.store.catalog.node(name).value
    return node.id if node is not None else ""


async def test_a_client_without_servers_says_so() -> None:
    alone = client("c1", rpc_hold_timeout_s=0.05)
    async with running(alone):
        with pytest.raises(errors.NoServersError):
            await alone.call(methods.KVS_GET, _get("a"))
        with pytest.raises(JoinError):
            await alone.lan.join(["127.0.0.1:1"])
        limited = client("c2", rpc_hold_timeout_s=0.01)
        limited.limit.change(0.001, 1)
        with pytest.raises(errors.NoServersError):
            await limited.call(methods.KVS_GET, _get("a"))
        with pytest.raises(errors.RateExceededError):
            await limited.call(methods.KVS_GET, _get("a"))
        await limited.aclose()
