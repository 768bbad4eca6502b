"""Replication, anti-entropy and pruning against a made-up server."""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from copy import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.catalog.types import CheckServiceNode, DeregisterRequest, RegisterRequest
from proconsul.domain.federation.states import (
    FederationState,
    FederationStateRequest,
    IndexedFederationStates,
)
from proconsul.domain.log.messages import MessageType
from proconsul.federation.states.anti_entropy import (
    FederationStateAntiEntropy,
    are_same,
    prune,
    sort_gateways,
)
from proconsul.federation.states.replication import FederationStates, diff
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import RateLimiter, remote_backoff
from proconsul.runtime.wakeup import Signal
from proconsul.server.replication.replicator import RateLimits, Replicator
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory
from tests.support.federation_support import gateway_node, state
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time(deadline_s=20)


LOCAL = ("10.2.0.1", 8443)
QUICK = RateLimits(rounds_per_s=1000.0, applies_per_s=1000.0)


class Leader(ServerInMemory):
    """A leader whose primary is a list. It stores the states `own`, and has the `gateways`."""

    def __init__(
        self,
        datacenter: str = "dc2",
        own: Iterable[FederationState] = (),
        gateways: Iterable[CheckServiceNode] = (),
        error: Exception | None = None,
    ) -> None:
        super().__init__(datacenter)
        self.primary.verify = AsyncMock()
        self.error = error
        self.remote = IndexedFederationStates()
        self.requests: list[int] = []
        self.applied: list[tuple[str, str]] = []
        self.sent: list[FederationStateRequest] = []
        self.known: set[str] = set()
        self.changed = Signal()
        for row in own:
            self.add_state(row)
        for gateway in gateways:
            self.add_gateway(gateway)

    @property
    def own(self) -> Mapping[str, FederationState]:
        return self.store.tables.federation_states

    def add_state(self, row: FederationState) -> None:
        self.commit(MessageType.FEDERATION_STATE, FederationStateRequest(op="upsert", state=row))

    def add_gateway(self, row: CheckServiceNode) -> None:
        request = RegisterRequest(
            node=row.node.node, address=row.node.address, service=row.service, checks=row.checks
        )
        assert self.commit(MessageType.REGISTER, request) is None

    async def apply(self, type_: MessageType, request: FederationStateRequest) -> None:
        await super().apply(type_, request)
        self.applied.append((request.op, request.state.datacenter))

    async def call_datacenter(self, method: Method, _datacenter: str, request: Any) -> Any:
        return await self.call(method, request)

    async def call(self, method: Method, request: Any) -> Any:
        if self.error is not None:
            raise self.error
        if method is methods.FEDERATION_STATE_APPLY:
            return self.sent.append(request)
        if request.allow_stale:
            self.requests.append(request.min_query_index)
            if request.min_query_index == self.remote.index:
                await self.changed.wait(60)
        return self.remote

    def knows_datacenter(self, datacenter: str) -> bool:
        return datacenter in self.known

    def primary_has(self, index: int, *states: FederationState) -> None:
        self.remote = IndexedFederationStates(states=list(states), index=index)
        self.changed.fire()


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.runtime.backoff.RETRY_S_MIN", 0.002)
    monkeypatch.setattr("proconsul.runtime.backoff.RETRY_S_MAX", 0.01)


# -- the difference ------------------------------------------------------------------------------


def test_a_new_leader_does_not_rewrite_what_is_equal() -> None:
    theirs = [state("dc1", gateway_node(LOCAL), index=7), state("dc3", index=9)]
    ours = [replace(s, primary_modify_index=s.modify_index, modify_index=50) for s in theirs]
    todo = diff(ours, theirs, 0)
    assert (todo.updates, todo.deletions) == ([], [])


def test_a_restored_primary_with_the_same_index_is_noticed() -> None:
    ours = [replace(state("dc1", gateway_node(LOCAL)), primary_modify_index=7)]
    theirs = [state("dc1", gateway_node(("10.2.0.2", 1)), index=7)]
    assert diff(ours, theirs, 0).updates == theirs


_NAMES = st.sampled_from(["dc1", "dc2", "dc3", "dc4"])
_STATES = st.dictionaries(_NAMES, st.tuples(st.integers(1, 20), st.integers(0, 2)), max_size=4)


@settings(max_examples=200, deadline=None)
@given(_STATES, _STATES, st.integers(0, 25))
def test_applying_the_difference_makes_equal(
    before: dict[str, tuple[int, int]], after: dict[str, tuple[int, int]], last: int
) -> None:
    """From any copy, and what is equal already is not touched."""

    def make(name: str, index: int, gateways: int) -> FederationState:
        nodes = [gateway_node((f"10.0.0.{i}", 1), node=f"g{i}") for i in range(gateways)]
        return state(name, *nodes, index=index)

    # An index stands for one content, unless the primary was restored: then all is compared
    contents = {(name, index): gateways for name, (index, gateways) in before.items()}
    if last:
        after = {n: (i, contents.get((n, i), g)) for n, (i, g) in after.items()}
    theirs = [make(name, *values) for name, values in after.items()]
    ours = {
        name: replace(make(name, *values), primary_modify_index=values[0], modify_index=99)
        for name, values in before.items()
    }
    todo = diff(list(ours.values()), theirs, last)
    for gone in todo.deletions:
        del ours[gone.datacenter]
    for new in todo.updates:
        ours[new.datacenter] = replace(new, primary_modify_index=new.modify_index)
    again = diff(list(ours.values()), theirs, 0)
    assert (again.updates, again.deletions) == ([], [])
    assert {n: len(s.mesh_gateways or ()) for n, s in ours.items()} == {
        s.datacenter: len(s.mesh_gateways or ()) for s in theirs
    }


# -- the loop ------------------------------------------------------------------------------------


@asynccontextmanager
async def replicating(
    server: Leader,
) -> AsyncIterator[Replicator]:
    """Yields a replicator whose loop runs."""
    locator = GatewayLocator("dc2", "dc1", random.Random(1))
    locator.set_leader(True)
    routine = FederationStates(server, FederationStateAntiEntropy(server), locator).replicator(
        lambda: 1234.0, QUICK
    )
    routine.locator = locator  # type: ignore[attr-defined]
    task = asyncio.create_task(routine.run())
    try:
        yield routine
    finally:
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert not routine.status.running


async def test_upserts_deletions_and_the_index() -> None:
    server = Leader(own=[state("dc9")])
    async with replicating(server) as routine:
        server.primary_has(5, state("dc1", gateway_node(LOCAL), index=5), state("dc2", index=3))
        await until(lambda: routine.status.remote_index == 5)
        assert server.applied == [("upsert", "dc1"), ("upsert", "dc2"), ("delete", "dc9")]
        assert server.own["dc1"].primary_modify_index == 5
        assert routine.status.running
        assert (routine.status.last_success, routine.status.lag) == (1234.0, 0)
        server.applied.clear()
        server.primary_has(8, state("dc1", gateway_node(LOCAL), index=8))
        await until(lambda: routine.status.remote_index == 8)
        assert server.applied == [("upsert", "dc1"), ("delete", "dc2")]
        assert server.requests[:2] == [0, 5]


async def test_an_index_that_moves_backwards_forces_a_full_sync() -> None:
    server = Leader()
    async with replicating(server) as routine:
        server.primary_has(50, state("dc1", gateway_node(LOCAL), index=50))
        await until(lambda: routine.status.remote_index == 50)
        server.primary_has(4, state("dc1", index=3), state("dc3", index=4))
        await until(lambda: routine.status.remote_index == 4)
        assert sorted(server.own) == ["dc1", "dc3"]
        assert server.own["dc1"].mesh_gateways == []


async def test_failures_count_and_reach_the_locator() -> None:
    server = Leader(error=ProconsulError("no way"))
    async with replicating(server) as routine:
        locator: GatewayLocator = routine.locator  # type: ignore[attr-defined]
        locator.update([], [gateway_node(LOCAL)])
        await until(lambda: routine.status.failures_in_a_row >= 3)
        assert routine.status.last_error == "no way"
        assert routine.status.last_failure == 1234.0
        assert not locator.in_normal_state, "three failures: past the local gateways"
        server.error = None
        server.primary_has(2, state("dc1", index=2))
        await until(lambda: routine.status.last_success)
        assert locator.in_normal_state
        assert (routine.status.failures_in_a_row, routine.status.last_error) == (0, "")
        assert routine.status.failures >= 3


@pytest.mark.parametrize(
    ("reason", "message"),
    [
        ("ACL not found", "ACL not found (the primary does not know acl.tokens.replication)"),
        (
            "Permission denied",
            "Permission denied (acl.tokens.replication is not set, or lacks a permission in the primary)",
        ),
        ("No path to datacenter", "No path to datacenter"),
    ],
)
async def test_a_failure_is_logged_once_and_names_the_token(
    reason: str, message: str, caplog: pytest.LogCaptureFixture
) -> None:
    server = Leader(error=ProconsulError(reason))
    async with replicating(server) as routine:
        await until(lambda: routine.status.failures_in_a_row >= 3)
    reported = [text for text in caplog.messages if text.startswith("replication error")]
    assert reported == [f"replication error (will retry if still leader): {message}"]


async def test_a_failed_commit_is_no_fault_of_the_gateways() -> None:
    server = Leader()
    server.raft.refusals = math.inf
    async with replicating(server) as routine:
        locator: GatewayLocator = routine.locator  # type: ignore[attr-defined]
        locator.update([], [gateway_node(LOCAL)])
        server.primary_has(2, state("dc1", index=2))
        await until(lambda: routine.status.failures_in_a_row >= 5)
        assert locator.in_normal_state
        assert routine.status.lag == 1
        server.raft.refusals = 0
        await until(lambda: "dc1" in server.own)


# -- anti-entropy --------------------------------------------------------------------------------


def test_order_and_outputs_of_checks_are_no_change() -> None:
    one = gateway_node(("10.0.0.1", 1), node="a", output="ok 12:00")
    two = gateway_node(("10.0.0.2", 1), node="b")
    other = gateway_node(("10.0.0.1", 1), node="a", output="ok 12:01")
    assert sort_gateways([two, one, two]) == [one, two]
    assert are_same([two, one], [other, two])
    assert not are_same([one], [gateway_node(("10.0.0.1", 1), node="a", status="x")])
    assert not are_same([one], [])


@asynccontextmanager
async def publishing(
    server: Leader,
) -> AsyncIterator[None]:
    routine = FederationStateAntiEntropy(server)
    task = asyncio.create_task(routine.run())
    try:
        yield
    finally:
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task


async def test_a_secondary_publishes_in_the_primary_until_it_comes_back() -> None:
    server = Leader(gateways=[gateway_node(LOCAL)])
    async with publishing(server):
        await until(lambda: server.sent)
        (request,) = server.sent
        assert (request.datacenter, request.op) == ("dc1", "upsert")
        assert request.state is not None
        assert request.state.datacenter == "dc2"
        assert request.state.updated_at_ns == server.now_ns
        server.add_state(request.state)
        await asyncio.sleep(0)
        server.add_gateway(gateway_node(("10.2.0.2", 1), node="g2"))
        await until(lambda: len(server.sent) == 2)
        assert len(server.sent[1].state.mesh_gateways or ()) == 2  # type: ignore[union-attr]


async def test_a_failed_publication_is_repeated_immediately_when_the_primary_appears(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.runtime.backoff.RETRY_S_MIN", 60.0)
    monkeypatch.setattr("proconsul.runtime.backoff.RETRY_S_MAX", 60.0)
    server = Leader(gateways=[gateway_node(LOCAL)], error=ProconsulError("no way"))
    async with publishing(server):
        await asyncio.sleep(0.01)
        assert server.sent == []
        server.error = None
        server.primary_appeared.fire()
        await until(lambda: server.sent)


async def test_the_primary_commits_its_own_itself_and_an_empty_one_too() -> None:
    server = Leader(datacenter="dc1")
    async with publishing(server):
        await until(lambda: server.applied)
        assert server.applied == [("upsert", "dc1")]
        server.add_state(state("dc3"))
        await asyncio.sleep(0.01)
        assert len(server.applied) == 1


# -- pruning and pacing --------------------------------------------------------------------------


async def test_pruning_drops_datacenters_that_left() -> None:
    server = Leader("dc1", own=map(state, ("dc1", "dc2", "dc3")))
    server.known = {"dc1", "dc2"}
    assert await prune(server, server) == ["dc3"]
    assert sorted(server.own) == ["dc1", "dc2"]
    server.known = {"dc1"}
    server.raft.refusals = 1
    assert await prune(server, server) == ["dc2"]
    assert sorted(server.own) == ["dc1", "dc2"], "kept, tried again next time"


async def test_rounds_are_throttled() -> None:
    loop = asyncio.get_running_loop()
    limiter = RateLimiter(50.0, 3)
    started = loop.time()
    for _ in range(5):
        await limiter.wait()
    assert 0.035 < loop.time() - started < 0.5


async def test_backoff_is_bounded_and_can_be_hurried() -> None:
    signal = Signal()
    backoff = remote_backoff()
    loop = asyncio.get_running_loop()
    started = loop.time()
    for _ in range(5):
        await backoff.wait()
    assert loop.time() - started < 0.5
    assert await signal.wait(0.001) is False
    waiting = asyncio.create_task(signal.wait(60))
    await asyncio.sleep(0)
    signal.fire()
    assert await waiting is True


async def test_a_new_leader_publishes_only_what_differs_from_the_stored_state() -> None:
    gateway = gateway_node(LOCAL)
    server = Leader(gateways=[gateway])
    server.add_state(state("dc2", *server.store.catalog.mesh_gateways().value))
    async with publishing(server):
        await asyncio.sleep(0.01)
        assert not server.sent
        server.commit(MessageType.DEREGISTER, DeregisterRequest(node=gateway.node.node))
        await until(lambda: server.sent)
