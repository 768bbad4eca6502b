"""What a server lets Raft do, and stores, after the reports of the others (docs/design/consensus.md)."""

import asyncio
from contextlib import nullcontext, suppress
from copy import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import (
    COPIED,
    EMPTY,
    INTACT,
    ListedServer,
    Position,
    StandingReport,
)
from proconsul.raft.core.types import ConfigurationError
from proconsul.server.standing import disk
from proconsul.server.standing.disk import DiskRecord
from proconsul.server.standing.keeper import DEFERENCE_S, UNSETTLED_PAUSE_S_MAX, Standing
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory
from tests.support.raft_in_memory import RaftInMemory
from tests.unit.server.standing.test_standing_rules import OURS, RECOVERED, emptied, report

pytestmark = pytest.mark.virtual_time

NO_VOTE = (1 << 64, 0)
ANY_VOTE = (0, 0)
THEIRS = Lineage("theirs")
SUCCESSOR = report("b", lineage=RECOVERED, last_term=RECOVERED.first_term + 1)
LATER_SERVERS = report("b", committed_servers_index=6, last_index=11)


class ReportedCluster(RaftInMemory):
    """Plays Raft and the poll for the server `a`. It answers with the given reports."""

    is_quarantined = False

    def __init__(self, own: StandingReport, *others: StandingReport) -> None:
        super().__init__("a")
        self.own = own
        self.others = list(others)
        self.has_state = bool(own.last_index)
        self.errors: list[Exception] = []
        """The errors with which the agent was stopped."""
        self.limits: tuple[Position, int, bool] | None = None
        """The floor for votes, the last term without a vote, and whether Raft responds."""

    async def start(self, directory: Path | None, **settings: Any) -> Standing:
        async def announce(_cluster: str) -> None:
            """There is no gossip."""

        twin: Any = self
        context = ServerInMemory(raft=self, **settings)
        standing = Standing(context, twin, twin, directory, self.errors.append, announce)
        await standing.load(has_state=self.has_state)
        return standing

    async def restrict(self, _: Lineage, floor: Position, term: int, *, responds: bool) -> None:
        self.limits = floor, term, responds

    async def report(self) -> StandingReport:
        return self.own

    async def is_durable(self, position: Position, term: int) -> bool:
        return self.own.position >= position and self.own.term >= term

    async def bootstrap(self, _servers: object) -> None:
        self.has_state = True

    async def query_all(self, _addresses: object) -> list[StandingReport]:
        return self.others

    async def query(self, _address: str) -> StandingReport | None:
        return self.others.pop(0) if self.others else None

    def name_of(self, server: ListedServer) -> str:
        return server.id


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "raft"
    path.mkdir()
    (path / "data.mdb").touch()
    return path


def store_record(directory: Path, state: str = INTACT, lineage: Lineage = OURS) -> None:
    inodes = {INTACT: disk.log_inode(directory), COPIED: "of the original", EMPTY: ""}
    disk.write(directory, DiskRecord(lineage, inodes[state]))


async def run_for(standing: Standing, duration_s: float = 0.3) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(duration_s):
            await standing.run()
            await asyncio.sleep(duration_s)


@pytest.mark.parametrize("stored", [None, INTACT, COPIED, EMPTY])
async def test_no_server_votes_before_its_first_poll_and_only_an_intact_one_responds(
    directory: Path, stored: str | None
) -> None:
    if stored:
        store_record(directory, stored)
    for own, expected in ((report("a"), stored or INTACT), (emptied("a"), EMPTY)):
        cluster = ReportedCluster(own)
        standing = await cluster.start(directory)
        assert (await standing.report()).disk == expected
        assert cluster.limits == (NO_VOTE, 0, expected == INTACT)


async def test_an_emptied_server_is_intact_once_its_log_has_reached_the_proof(
    directory: Path,
) -> None:
    cluster = ReportedCluster(emptied("a"), report("b"))
    standing = await cluster.start(directory)
    await run_for(standing)
    assert cluster.limits == (NO_VOTE, 0, False)
    assert standing.waiting.awaited == ("c",)

    cluster.others.append(report("c", term=3))
    await run_for(standing)
    assert cluster.limits == ((2, 10), 3, True)
    assert (standing.disk, disk.read(directory).inode) == (EMPTY, "")
    with pytest.raises(ConfigurationError):
        await standing.bootstrap(cluster.peers)

    cluster.others.clear()
    cluster.own = report("a", term=3)
    await run_for(standing)
    assert standing.waiting is None
    restarted = await ReportedCluster(cluster.own).start(directory)
    assert (restarted.disk, restarted.lineage) == (INTACT, OURS)


async def test_an_intact_server_defers_to_a_longer_log_until_a_leader_has_sent_it() -> None:
    for leader, last_index in product(("", "b"), (10, 11)):
        own = report("a", leader=leader, last_index=last_index)
        cluster = ReportedCluster(own, report("b", last_index=11))
        await run_for(await cluster.start(None))
        has_caught_up = leader and last_index == 11
        assert cluster.limits == (ANY_VOTE if has_caught_up else (2, 11), 0, True)


async def test_a_longer_log_that_is_never_elected_is_awaited_only_for_a_while() -> None:
    cluster = ReportedCluster(report("a"), report("b", last_index=11))
    await run_for(await cluster.start(None), DEFERENCE_S + 3)
    assert cluster.limits == (ANY_VOTE, 0, True)


@pytest.mark.parametrize("own", [emptied("a"), report("a", leader="b")])
async def test_a_server_that_restricts_its_vote_soon_notices_that_the_cause_has_ended(
    own: StandingReport,
) -> None:
    cluster = ReportedCluster(own, report("b", last_index=11))
    standing = await cluster.start(None)
    asyncio.get_running_loop().call_later(
        10, setattr, cluster, "others", [report("b"), report("c")]
    )
    await run_for(standing, 10.5 + UNSETTLED_PAUSE_S_MAX)
    assert cluster.limits[0] <= (2, 10)


HISTORIES: list[tuple[str, StandingReport, StandingReport, str]] = [
    (INTACT, report("a"), report("b"), ""),
    (INTACT, report("a"), SUCCESSOR, "recovered without it"),
    (INTACT, report("a", last_index=0), SUCCESSOR, "recovered without it"),
    (COPIED, report("a"), SUCCESSOR, "recovered without it"),
    (INTACT, report("a", "ab", lineage=RECOVERED), report("b", leader="b"), "went on"),
    (INTACT, report("a", servers_index=5, commit_index=5), LATER_SERVERS, ""),
    (INTACT, report("a", servers_index=5, commit_index=6), LATER_SERVERS, "from before"),
    (INTACT, report("a", servers_index=5, leader="a"), LATER_SERVERS, "from before"),
    (INTACT, report("a", servers_index=6, commit_index=6), LATER_SERVERS, ""),
    (INTACT, report("a", "abcd", servers_index=5, commit_index=6), LATER_SERVERS, ""),
]
"""The state of this server's disk, its report, another report, and the reason to set the data aside."""


@pytest.mark.parametrize(("state", "own", "other", "reason"), HISTORIES)
async def test_a_server_sets_its_data_aside_only_if_the_cluster_has_gone_on_without_them(
    directory: Path, state: str, own: StandingReport, other: StandingReport, reason: str
) -> None:
    store_record(directory, state, own.lineage)
    cluster = ReportedCluster(own, other)
    cluster.has_state = True
    standing = await cluster.start(directory)
    await run_for(standing)
    mark = disk.read(directory).set_aside
    assert reason in mark
    assert len(cluster.errors) == bool(mark) == bool(reason)
    assert (cluster.limits == (NO_VOTE, 0, False)) == bool(reason)
    assert (await standing.report()).disk == (EMPTY if reason else state)


async def test_a_proof_does_not_carry_over_to_a_later_generation() -> None:
    cluster = ReportedCluster(emptied("a"), report("b"), report("c"))
    standing = await cluster.start(None)
    await run_for(standing)
    cluster.others = [SUCCESSOR]
    await run_for(standing)
    assert cluster.limits == (NO_VOTE, 2, False)
    assert "recovered without it" in str(cluster.errors)


async def test_a_server_beside_an_unrelated_cluster_stops_and_keeps_its_data(
    directory: Path,
) -> None:
    store_record(directory)
    cluster = ReportedCluster(report("a"), report("b", lineage=THEIRS, leader="b"))
    standing = await cluster.start(directory)
    await run_for(standing)
    standing.set_aside("a later reason")
    await asyncio.sleep(1)
    assert (len(cluster.errors), cluster.limits) == (1, (NO_VOTE, 0, False))
    assert not disk.read(directory).set_aside


async def test_a_leader_names_the_cluster_unless_a_rebuild_has_lost_the_id() -> None:
    for leader, is_rebuilt, is_managed in product(("", "a"), (False, True), (False, True)):
        cluster = ReportedCluster(emptied("a"))
        standing = await cluster.start(None, agent_ca_enabled=is_managed)
        await standing.bootstrap(cluster.peers, Lineage(history="h" * is_rebuilt))
        cluster.own = report("a", "a", leader=leader)
        await run_for(standing)
        assert bool(standing.lineage.cluster) == bool(leader and not (is_rebuilt and is_managed))


@pytest.mark.parametrize("count", [1, 3])
async def test_a_cluster_is_founded_once_and_only_a_sole_founder_names_it(count: int) -> None:
    cluster = ReportedCluster(emptied("a"))
    standing = await cluster.start(None)
    await standing.bootstrap(cluster.peers * count)
    assert (standing.disk, cluster.limits) == (INTACT, (ANY_VOTE, 0, True))
    assert bool(standing.lineage.cluster) == (count == 1)
    with pytest.raises(ConfigurationError):
        await standing.bootstrap(cluster.peers)


@pytest.mark.parametrize("last_index", [10, 11])
async def test_a_backup_from_before_a_write_counts_as_a_copy(
    directory: Path, last_index: int
) -> None:
    store_record(directory)
    cluster = ReportedCluster(report("a"))
    standing = await cluster.start(directory)
    await run_for(standing)
    backup = (directory / disk.FILE).read_bytes()
    cluster.own = report("a", last_index=last_index)
    await run_for(standing)
    (directory / disk.FILE).write_bytes(backup)
    assert (await cluster.start(directory)).disk == (INTACT if last_index == 10 else COPIED)


@pytest.mark.parametrize(
    ("changes", "responses", "refusal"),
    [
        ({}, [report("b")], ""),
        ({}, [None, report("b")], ""),
        ({}, [], "until .* responds"),
        ({}, [report("b", lineage=THEIRS)], "another cluster"),
        ({}, [SUCCESSOR], "later history"),
        ({"is_proconsul": False}, [], ""),
        ({"id": "a"}, [], ""),
    ],
)
async def test_a_leader_adds_a_server_of_ours_only_after_a_report_that_fits_its_history(
    changes: dict[str, Any], responses: list[Any], refusal: str
) -> None:
    cluster = ReportedCluster(emptied("a"), *responses)
    standing = await cluster.start(None)
    await standing.bootstrap(cluster.peers, OURS)
    joining = ServerMeta("b", "b", "dc1", ("127.0.0.2", 8300), "b", is_proconsul=True)
    with pytest.raises(ProconsulError, match=refusal) if refusal else nullcontext():
        await standing.check_joining(replace(joining, **changes))
