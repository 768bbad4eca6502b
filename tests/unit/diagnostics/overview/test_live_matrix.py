"""The matrix follows the datacenters while somebody looks, and says what it does not know."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack

import pytest

from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.diagnostics.overview.viewers import TOKENS_MAX, Viewers
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.single_flight import SingleFlight
from tests.support.probe_report_support import Servers, probe, wall

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def servers(datacenters: int) -> Servers:
    return Servers(*(f"dc{number + 1}" for number in range(datacenters)))


@pytest.fixture
async def live(servers: Servers) -> AsyncIterator[LiveMatrix]:
    async with TaskScope("test") as scope:
        yield LiveMatrix(servers.client, scope.spawn, wall)


@pytest.mark.parametrize("datacenters", [1])
async def test_a_single_datacenter_has_no_links(servers: Servers, live: LiveMatrix) -> None:
    matrix = (await live.get(0, 0))[1]
    assert (matrix.state, matrix.links, matrix.datacenters[0].leader) == ("works", [], "s1")


@pytest.mark.parametrize("datacenters", [2])
async def test_a_dead_gateway_ends_a_blocking_query(servers: Servers, live: LiveMatrix) -> None:
    seen = (await live.get(0, 0))[0]
    started = wall()
    servers.probes["dc2"]["dc2"] = probe("dc2", "dial", "gateway-refused")
    index, matrix = await live.get(seen, 60)
    assert index > seen
    assert wall() - started < 3
    assert matrix.datacenters[1].gateways[0].state == "fails"


@pytest.mark.parametrize("datacenters", [2])
async def test_viewers_share_requests_that_end_with_them(
    servers: Servers, live: LiveMatrix
) -> None:
    seen = (await live.get(0, 0))[0]
    one_round = servers.calls
    responses = await asyncio.gather(*(live.get(seen, 10) for _ in range(50)))
    await asyncio.sleep(3600)
    assert {index for index, _ in responses} == {seen}
    assert servers.calls <= 6 * one_round


@pytest.mark.parametrize("datacenters", [2])
async def test_a_silent_datacenter_keeps_its_last_data(servers: Servers, live: LiveMatrix) -> None:
    await live.get(0, 0)
    servers.silent.add("dc2")
    servers.probes["dc1"]["dc2"] = probe("dc2", "SNI", "remote-gateway-unreachable")
    await asyncio.sleep(100)
    matrix = (await live.get(0, 0))[1]
    lost = matrix.datacenters[1]
    (there, back) = matrix.links
    assert (lost.view, lost.leader, lost.age_seconds) == ("unreachable", "s1", 100)
    assert (lost.gateways[0].state, lost.servers[0].state) == ("fails", "unknown")
    assert (there.state, back.state, back.last_state) == ("fails", "unknown", "works")


@pytest.mark.parametrize("datacenters", [2])
async def test_our_dead_gateway_is_not_blamed_on_others(servers: Servers, live: LiveMatrix) -> None:
    servers.silent.add("dc2")
    servers.probes["dc1"]["dc2"] = probe("dc2", "dial", "gateway-refused")
    other = (await live.get(0, 0))[1].datacenters[1]
    assert (other.state, other.gateways[0].state) == ("unknown", "unknown")


@pytest.mark.parametrize("datacenters", [3])
async def test_the_first_picture_does_not_wait(servers: Servers, live: LiveMatrix) -> None:
    servers.silent.add("dc2")
    matrix = (await live.get(1, 60))[1]
    assert [row.view for row in matrix.datacenters] == ["live", "pending", "live"]


@pytest.mark.parametrize("datacenters", [2])
async def test_a_refusal_removes_what_the_token_saw(servers: Servers, live: LiveMatrix) -> None:
    seen = (await live.get(0, 0))[0]
    servers.errors["dc2"] = PermissionDeniedError()
    row = (await live.get(seen, 60))[1].datacenters[1]
    assert (row.view, row.leader, row.replication) == ("denied", "", [])


@pytest.mark.parametrize("datacenters", [2])
async def test_a_cut_off_replica_has_no_known_lag(servers: Servers, live: LiveMatrix) -> None:
    servers.probes["dc2"]["dc1"] = probe("dc1", "TLS", "certificate-expired")
    replica = (await live.get(0, 0))[1].datacenters[1].replication[0]
    assert (replica.state, replica.lag_rows) == ("fails", None)


@pytest.mark.parametrize("datacenters", [2])
async def test_servers_of_consul_at_home_limit_all_views(
    servers: Servers, live: LiveMatrix
) -> None:
    servers.errors[methods.INTERNAL_FEDERATION_SURVEY] = remote_error("rpc: can't find method")
    matrix = (await live.get(0, 0))[1]
    assert matrix.state == "unknown"
    assert {(row.view, len(row.servers)) for row in matrix.datacenters} == {("limited", 3)}


@pytest.mark.parametrize("datacenters", [6])
async def test_datacenters_above_the_limit_are_counted(
    servers: Servers, live: LiveMatrix, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.domain.federation.history.DATACENTERS_MAX", 4)
    assert len((await live.get(0, 0))[1].datacenters) == 4
    assert live.omitted == 2


def test_only_idle_tokens_are_evicted_for_new_ones() -> None:
    viewers = Viewers("dc1", Servers().rpc, TaskScope("test").spawn)
    with ExitStack() as requests:
        for number in range(TOKENS_MAX):
            requests.enter_context(viewers.of(str(number)))
        with pytest.raises(DomainError, match="rate limit"):
            requests.enter_context(viewers.of("late"))
    with viewers.of("late") as viewer:
        assert viewer.requests == 1


@pytest.mark.virtual_time
async def test_shared_work_outlives_a_caller_that_gives_up() -> None:
    async def work() -> float:
        return await asyncio.sleep(5, wall())

    async with TaskScope("test") as scope:
        shared = SingleFlight.of_task("work", work, scope.spawn, 1)
        started = wall()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(shared, 2)
        assert await shared - started < 1
