"""The leader's autopilot on a Raft that only records and servers that answer as told."""

import asyncio
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.app.server import Server as ProconsulServer
from proconsul.domain.base import encode
from proconsul.domain.log.messages import MessageType
from proconsul.domain.operator.types import AutopilotSetConfigRequest
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.raft.core.types import NotLeader
from proconsul.rpc.errors import TransportError
from proconsul.rpc.methods.operator import RaftStats
from proconsul.server.config import ServerConfig
from proconsul.server.operator import admission, autopilot
from proconsul.server.operator.autopilot import Autopilot
from proconsul.server.peers import gossip
from proconsul.server.peers.tags import server_tags
from proconsul.settings.raft import DEFAULT_AUTOPILOT, RaftSection
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.raft import RaftPeer, Suffrage
from tests.support.endpoint_support import ServerInMemory
from tests.support.server_support import running, server_config
from tests.support.waiting import until

SECOND = 1_000_000_000


def _member(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    known = server_tags(server_config(name), wan=False)
    return Member(name, ("127.0.0.1", 8301), {**known, **tags}, status, 1, 5, 2, 2, 5, 4)


def _peer(member: Member, suffrage: Suffrage = Suffrage.VOTER) -> RaftPeer:
    return RaftPeer(suffrage, member.tags["id"], f"127.0.0.1:{member.tags['port']}")


class _Cluster(ServerInMemory):
    """A leader with made-up gossip and peers. The first member is itself."""

    def __init__(self, members: list[Member], peers: list[RaftPeer]) -> None:
        super().__init__(identity=server_config("s1").identity)
        self.members = members
        self.raft.peers = peers
        self.settings = replace(DEFAULT_AUTOPILOT, server_stabilization_time_ns=10 * SECOND)
        self.commit(MessageType.AUTOPILOT, AutopilotSetConfigRequest(config=self.settings))
        self.done: list[tuple[str, str]] = []
        self.error: Exception | None = None
        self.now_ns = 100 * SECOND
        self.responses: dict[str, RaftStats] = {}
        """By node name; a server without one is silent."""
        self.wan = None
        self.lan = SimpleNamespace(members=lambda: self.members, force_leave=self._force)
        self.verified_lan = SimpleNamespace(
            members=self.lan.members, responds=AsyncMock(return_value=False)
        )
        self.views = SimpleNamespace(
            log_position=lambda: RaftStats("0", 7, 1000), leader_address=lambda: peers[0].address
        )
        self.pool = SimpleNamespace(rpc=self._rpc)
        self.raft.last_index = 1000
        self.raft.last_contact_s = 1.0
        self.raft.remove_server = self._change("remove")
        self.raft.demote_voter = self._change("demote")
        self.raft.add_voter = self._change("promote")

    def respond(self, *names: str, contact: str = "10ms", behind: int = 0) -> None:
        for name in names:
            self.responses[name] = RaftStats(contact, 7, 1000 - behind)

    async def _rpc(self, to: Any, method: str, body: bytes, _deadline: float) -> bytes:
        assert (method, body) == ("Status.RaftStats", b"\x80")
        if to.node not in self.responses:
            raise TransportError("silent", safe_to_retry=True)
        return encode(self.responses[to.node])

    async def _force(self, name: str) -> None:
        self.done.append(("force_leave", name))

    def _change(self, what: str) -> Any:
        async def change(server_id: str, *_: Any) -> int:
            if self.error is not None:
                raise self.error
            self.done.append((what, server_id))
            return 1

        return change


def _pilot(cluster: _Cluster) -> Autopilot:
    return Autopilot(cluster, cluster.raft, cluster.views, cluster, cluster.pool)  # type: ignore[arg-type]


async def test_health_as_servers_report_it() -> None:
    members = [_member(f"s{i}") for i in range(1, 5)]
    cluster = _Cluster(members, [_peer(m) for m in members])
    cluster.respond("s2")
    cluster.respond("s3", contact="never")
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    rows = pilot.health.servers or []
    assert [(r.name, r.healthy, r.leader, r.last_contact_ns) for r in rows] == [
        ("s1", True, True, 0),
        ("s2", True, False, 10_000_000),
        ("s3", False, False, -1),
        ("s4", False, False, -1),
    ]
    assert (pilot.health.healthy, pilot.health.failure_tolerance) == (False, 0)
    assert all(r.voter and r.serf_status == 1 and r.version == "1.8.7" for r in rows)


async def test_only_the_servers_of_raft_are_asked_for_their_health() -> None:
    members = [_member(f"s{i}") for i in range(1, 6)]
    cluster = _Cluster(members, [_peer(m) for m in members[:2]])
    queried: list[str] = []

    async def rpc(to: Any, *_: Any) -> bytes:
        queried.append(to.node)
        return encode(RaftStats("10ms", 7, 1000))

    cluster.pool.rpc = rpc
    await _pilot(cluster).look(cluster.settings)
    assert queried == ["s2"]


async def test_a_server_that_gossip_lost_is_unhealthy_and_nameless() -> None:
    members = [_member(f"s{i}") for i in (1, 2, 3)]
    cluster = _Cluster(members[:2], [_peer(m) for m in members])
    cluster.respond("s2")
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    lost = (pilot.health.servers or [])[2]
    assert (lost.name, lost.serf_status, lost.healthy) == ("", 0, False)


async def test_a_fourth_voter_waits_for_its_log_and_for_stability() -> None:
    members = [_member(f"s{i}") for i in range(1, 5)]
    peers = [*map(_peer, members[:3]), _peer(members[3], Suffrage.NONVOTER)]
    cluster = _Cluster(members, peers)
    pilot = _pilot(cluster)

    async def round_at(seconds: int) -> bool:
        cluster.now_ns = seconds * SECOND
        await pilot.look(cluster.settings)
        return await pilot.promote(cluster.settings)

    cluster.respond("s2", "s3")
    cluster.respond("s4", behind=251)
    assert not await round_at(100)
    assert not await round_at(120)  # however long: its log is not there yet
    cluster.respond("s4", behind=250)
    assert not await round_at(121)
    assert not await round_at(130)
    assert await round_at(131)
    assert cluster.done == [("promote", members[3].tags["id"])]


async def test_the_second_voter_waits_for_its_log_alone() -> None:
    members = [_member("s1"), _member("s2"), _member("s3", nonvoter="1")]
    suffrages = (Suffrage.VOTER, Suffrage.NONVOTER, Suffrage.NONVOTER)
    cluster = _Cluster(members, [_peer(m, s) for m, s in zip(members, suffrages, strict=True)])
    pilot = _pilot(cluster)
    for behind, expected in ((500, []), (0, [("promote", members[1].tags["id"])])):
        cluster.respond("s2", "s3", behind=behind)
        await pilot.look(cluster.settings)
        await pilot.promote(cluster.settings)
        assert cluster.done == expected


async def test_a_server_that_left_during_another_promotion_is_not_brought_back() -> None:
    members = [_member(f"s{i}") for i in range(1, 4)]
    peers = [_peer(members[0]), *(_peer(m, Suffrage.NONVOTER) for m in members[1:])]
    cluster = _Cluster(members, peers)
    cluster.respond("s2", "s3")
    promoted: list[tuple[str, int]] = []

    async def add_voter(server_id: str, _address: str, _deadline: float, prev_index: int) -> int:
        promoted.append((server_id, prev_index))
        cluster.raft.peers = [peers[0], _peer(members[1])]  # "s3" left meanwhile
        return 1

    cluster.raft.add_voter = add_voter
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    assert await pilot.promote(cluster.settings)
    assert promoted == [(members[1].tags["id"], 1)]


@pytest.mark.parametrize(("voters", "forced"), [(4, ["s4"]), (3, [])])
async def test_dead_servers_go_only_while_three_remain(voters: int, forced: list[str]) -> None:
    members = [_member(f"s{i}") for i in range(1, voters)]
    members.append(_member(f"s{voters}", MemberStatus.FAILED))
    cluster = _Cluster(members, [_peer(m) for m in members])
    await _pilot(cluster).prune(cluster.settings)
    assert cluster.done == [("force_leave", name) for name in forced]
    cluster.done.clear()
    await _pilot(cluster).prune(replace(cluster.settings, cleanup_dead_servers=False))
    assert cluster.done == []


async def test_a_server_under_a_new_name_is_evaluated_by_that_one() -> None:
    members = [_member(f"s{i}") for i in range(1, 5)]
    old = replace(members[3], name="old", status=MemberStatus.FAILED)
    cluster = _Cluster([*members, old], [_peer(m) for m in members])
    cluster.respond("s2", "s3", "s4")
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    assert pilot.health.healthy
    await pilot.prune(cluster.settings)
    assert cluster.done == []


async def test_a_failed_nonvoter_goes_immediately() -> None:
    members = [_member("s1"), _member("s2", MemberStatus.FAILED)]
    cluster = _Cluster(members, [_peer(members[0]), _peer(members[1], Suffrage.NONVOTER)])
    await _pilot(cluster).prune(cluster.settings)
    assert cluster.done == [("force_leave", "s2")]


@pytest.mark.virtual_time
async def test_a_server_that_gossip_never_knew_goes_after_a_whole_round(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members = [_member(f"s{i}") for i in range(1, 5)]
    cluster = _Cluster(members[:3], [_peer(m) for m in members])
    monkeypatch.setattr(autopilot, "ROUND_S", 0.05)
    pilot = _pilot(cluster)
    await pilot.prune(cluster.settings)
    assert cluster.done == []  # they may all have started just now
    await asyncio.sleep(0.06)
    await pilot.prune(cluster.settings)
    assert cluster.done == [("remove", members[3].tags["id"])]


@pytest.mark.virtual_time
@pytest.mark.parametrize("error", [NotLeader(None), TimeoutError()])
async def test_errors_do_not_stop_autopilot(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(autopilot, "HEALTH_S", 0.02)
    members = [_member(f"s{i}") for i in (1, 2)]
    cluster = _Cluster(members, [_peer(members[0]), _peer(members[1], Suffrage.NONVOTER)])
    cluster.respond("s2")
    cluster.error = error
    running = asyncio.get_running_loop().create_task(_pilot(cluster).run())
    async with asyncio.timeout(10):
        await asyncio.sleep(0.05)
        assert not running.done()
        cluster.error = None
        while not cluster.done:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
    running.cancel()
    await asyncio.wait([running])
    assert cluster.done[0] == ("promote", members[1].tags["id"])


@pytest.mark.ci
async def test_with_default_timings_four_idle_servers_are_healthy_and_all_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`raft_multiplier` scales the heartbeat timeout, but not the threshold of the last contact."""
    monkeypatch.setattr(autopilot, "HEALTH_S", 0.2)
    servers = [
        ProconsulServer(
            server_config(
                name,
                tmp_path / name,
                bootstrap=name == "s1",
                raft=RaftSection(5.0, 5.0, 2.5),
                server_stabilization_time_s=1,
            ),
            Metrics(),
        )
        for name in ("s1", "s2", "s3", "s4")
    ]
    leader, *followers = servers

    def voters() -> int:
        peers = leader.raft.configuration()[0].servers
        return sum(peer.suffrage is Suffrage.VOTER for peer in peers)

    async with asyncio.timeout(90), running(*servers):
        await until(lambda: voters() == 4)
        # Heartbeats that were scaled would come at most twice a second, and never give such a series.
        timely = 0
        while timely < 50:
            await asyncio.sleep(0.02)
            contact_s = max(follower.raft.last_contact_s or 0.0 for follower in followers)
            timely = timely + 1 if contact_s <= 0.2 else 0


def _consul(name: str, version: str) -> Member:
    member = _member(name, build=f"{version}:abc")
    return replace(
        member, tags={key: value for key, value in member.tags.items() if key != "proconsul"}
    )


@pytest.mark.parametrize(
    ("version", "votes"),
    [
        *((version, True) for version in ("1.8.7", "1.10.12", "1.16.4", "2.0.4", "2.1.1")),
        *((version, False) for version in ("1.16.4+ent", "2.1.1+ent", "1.23.0", "2.2.0", "3.0.0")),
    ],
)
async def test_a_server_whose_log_we_cannot_apply_is_not_promoted(
    version: str, votes: bool
) -> None:
    ours = _member("s1")
    theirs = _consul("s2", version)
    cluster = _Cluster([ours, theirs], [_peer(ours), _peer(theirs, Suffrage.NONVOTER)])
    cluster.respond("s2")
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    assert await pilot.promote(cluster.settings) is votes


async def test_an_upgraded_voter_is_demoted_once_the_others_have_a_quorum() -> None:
    members = [_member("s1"), _member("s2"), _consul("s3", "2.2.0")]
    cluster = _Cluster(members, list(map(_peer, members)))
    pilot = _pilot(cluster)
    for healthy, done in (("s3", []), ("s2", [("demote", members[2].tags["id"])])):
        cluster.respond(healthy)
        await pilot.look(cluster.settings)
        await pilot.demote()
        assert cluster.done == done


@pytest.mark.ci
async def test_a_cluster_begins_without_the_vote_of_a_later_consul(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def tags(config: ServerConfig, *, wan: bool) -> dict[str, str]:
        found = server_tags(config, wan=wan)
        if config.identity.node_name == "later":
            del found["proconsul"]
            found["build"] = "2.2.0:abc"
        return found

    monkeypatch.setattr(gossip, "server_tags", tags)
    monkeypatch.setattr(gossip, "log", log := Mock())
    first, second = (
        ProconsulServer(server_config(name, tmp_path / name, bootstrap_expect=2), Metrics())
        for name in ("s1", "s2")
    )
    later = ProconsulServer(server_config("later", tmp_path / "later"), Metrics())
    async with running(first, later, second):
        await until(lambda: len(first.raft.configuration()[0].servers) == 3)
        peer = first.raft.configuration()[0].servers[-1]
        assert (peer.id, peer.suffrage) == (later.config.identity.node_id, Suffrage.NONVOTER)
        assert not first.raft._may_elect(peer.address)
    assert "later runs Consul 2.2.0 and gets no vote" in log.error.call_args.args[1]


@pytest.mark.ci
async def test_a_server_leaves_before_it_votes_under_a_leader_of_enterprise(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def tags(config: ServerConfig, *, wan: bool) -> dict[str, str]:
        found = server_tags(config, wan=wan)
        if config.bootstrap:
            del found["proconsul"]
            found["build"] = "1.16.4+ent:abc"
        return found

    monkeypatch.setattr(gossip, "server_tags", tags)
    monkeypatch.setattr(admission, "CHECK_S", 0.1)
    failures: list[Exception] = []
    leader = ProconsulServer(server_config("s1", tmp_path / "s1", bootstrap=True), Metrics())
    ours = ProconsulServer(server_config("s2", tmp_path / "s2"), Metrics(), None, failures.append)
    async with running(leader, ours):
        await until(lambda: failures and len(leader.raft.configuration()[0].servers) == 1)
        assert leader.is_leader
    assert "refusing to join the quorum: the leader s1 runs Consul Enterprise" in str(failures[0])


async def test_a_follower_reports_the_health_by_the_leaders_log() -> None:
    """Consul #12617."""
    members = [_member(f"s{i}") for i in (2, 1, 3)]
    cluster = _Cluster(members, [_peer(m) for m in members])
    cluster.raft.is_leader = False

    async def healthy() -> list[str]:
        rows = (await _pilot(cluster).current_health()).servers or ()
        return [row.name for row in rows if row.healthy]

    cluster.respond("s3", behind=-500)
    assert await healthy() == []
    cluster.respond("s2", behind=-500)
    assert await healthy() == ["s2", "s3"]


@pytest.mark.parametrize(
    ("describes_itself", "healthy", "is_demoted"),
    [(True, ["s2", "s3"], True), (True, ["s3"], False), (False, ["s2", "s3"], False)],
)
async def test_a_replica_loses_its_vote_by_its_own_word_if_the_quorum_holds(
    describes_itself: bool, healthy: list[str], is_demoted: bool
) -> None:
    members = [_member("s1"), _member("s2"), _member("s3", read_replica="1")]
    cluster = _Cluster(members, [_peer(member) for member in members])
    replica = SimpleNamespace(meta=cluster.raft.peers[2], describes_itself=describes_itself)
    cluster.verified_lan.servers = lambda: [replica]
    cluster.respond(*healthy)
    pilot = _pilot(cluster)
    await pilot.look(cluster.settings)
    await pilot.demote()
    assert cluster.done == [("demote", replica.meta.id)] * is_demoted
