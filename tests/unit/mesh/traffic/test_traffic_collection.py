"""The collection of live traffic, its limits and its ACL filtering."""

import asyncio
from types import SimpleNamespace

import pytest

from proconsul.agent.traffic_reporter import within_limits
from proconsul.cli.mesh.why import render
from proconsul.diagnostics.calls.report import Hop
from proconsul.diagnostics.traffic.exposition import expose_samples
from proconsul.domain.diagnosis.causes.calls import EMPTY_SUBSET
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.traffic import QUERY, Callee, NodeSamples, ProxySample
from proconsul.mesh.traffic import history
from proconsul.rpc import methods
from tests.support.endpoint_support import authorizer_for
from tests.support.traffic_fleet import EVERYTHING, NODES, reading, running_fleet

pytestmark = pytest.mark.virtual_time


async def test_viewers_share_one_collection_and_nothing_runs_without_them() -> None:
    async with running_fleet() as fleet:
        index = fleet.server.index
        await asyncio.sleep(600)
        assert (fleet.queries, fleet.web.reads) == (0, 0)
        for rates in await asyncio.gather(*(fleet.rates() for _ in range(10))):
            assert {(round(call.rate), round(call.errors)) for call in rates.calls} == {(100, 10)}
        await asyncio.sleep(600)
        assert (fleet.queries, fleet.web.reads, len(fleet.scope)) == (2, 2, 0)
        assert fleet.server.index == index
        assert (await fleet.rates()).window_seconds < 3


async def test_errors_leave_the_window() -> None:
    async with running_fleet() as fleet:
        await fleet.rates()
        fleet.web.error_share = fleet.db.error_share = 0
        for _ in range(6):
            await fleet.gaps()
        assert {call.errors for call in (await fleet.rates()).calls} == {0}


@pytest.mark.parametrize("rules", ["", NODES + reading("unregistered")])
async def test_a_token_that_reads_no_proxy_causes_no_collection(rules: str) -> None:
    async with running_fleet() as fleet:
        assert not (await fleet.rates(rules)).measured
        assert not await fleet.samples(rules)
        assert fleet.queries == 0


@pytest.mark.parametrize(
    ("rules", "visible"),
    [
        (EVERYTHING, {"web>api", "web>db", "web>apibank", "db>api"}),
        (NODES + reading("web", "api"), {"web>api"}),
        (NODES + reading("web"), set()),
        (EVERYTHING + 'service "db" { policy = "deny" }', {"web>api"}),
    ],
)
async def test_a_token_sees_a_call_only_if_it_reads_both_ends(
    rules: str, visible: set[str]
) -> None:
    async with running_fleet() as fleet:
        rates = await fleet.rates(rules)
        assert {
            f"{row.source}>{row.destination}{row.destination_peer}" for row in rates.calls
        } == visible
        assert rates.is_filtered == ("db" not in rates.measured) == (rules != EVERYTHING)
        assert visible == {
            f"{proxy.service}>{row.callee.service}{row.callee.peer}"
            for proxy in await fleet.samples(rules)
            for row in proxy.sample.clusters()
        }


def test_the_clusters_of_a_gateway_need_the_whole_catalog() -> None:
    assert Callee().is_readable(authorizer_for(EVERYTHING))
    assert not Callee().is_readable(authorizer_for(EVERYTHING + 'service "db" { policy = "deny" }'))


async def test_nodes_are_named_only_to_a_token_that_reads_them() -> None:
    async with running_fleet() as fleet:
        await fleet.register("pod", "web")
        assert await fleet.gaps() == {("web", "pod", "traffic-no-agent")}
        assert await fleet.gaps(reading("web")) == {("web", "", "traffic-no-agent")}
        assert not await fleet.gaps(NODES + reading("db"))
        assert not await fleet.samples(reading("web"))


async def test_an_agent_reports_only_for_the_proxies_of_its_own_node() -> None:
    async with running_fleet() as fleet:
        fleet.silent.add("N1")
        fleet.agents["n2"].envoys.append(fleet.web)
        assert await fleet.gaps() == {("web", "N1", "traffic-no-report")}
        assert {call.source for call in (await fleet.rates()).calls} == {"db"}
        forged = NodeSamples(node="N1", token=EVERYTHING + 'node "n2" { policy = "write" }')
        with pytest.raises(PermissionDeniedError):
            await fleet.rpc(methods.TRAFFIC_REPORT, forged)


async def test_a_silent_agent_delays_only_one_round_and_an_invalid_report_is_a_gap() -> None:
    async def garbage() -> ProxySample:
        return ProxySample("db-proxy", encoded=b"\xc1")

    async with running_fleet() as fleet:
        fleet.silent.add("N1")
        fleet.agents["n2"].envoys.append(SimpleNamespace(proxy_id="db-proxy", read=garbage))
        await fleet.rates()
        async with asyncio.timeout(3):
            assert {gap for _, _, gap in await fleet.gaps()} == {"traffic-no-report"}
        text = expose_samples({"dc1": await fleet.samples(), "dc2": None}).decode()
    assert 'node="N1",proxy_id="web-proxy"} 0\n' in text
    assert 'proconsul_mesh_datacenter_up{consul_source_datacenter="dc2"} 0\n' in text
    assert "envoy_" not in text


async def test_a_flood_of_queries_causes_two_reads_a_second() -> None:
    async with running_fleet() as fleet:
        for _ in range(90):
            await fleet.query(QUERY)
            await asyncio.sleep(0.01)
        assert fleet.web.reads == 2


async def test_a_restarted_envoy_is_a_gap_until_it_has_two_samples() -> None:
    async with running_fleet() as fleet:
        await fleet.rates()
        fleet.web.restart()
        assert await fleet.gaps() == {("web", "N1", "traffic-first-sample")}
        assert not await fleet.gaps()
        assert {round(call.rate) for call in (await fleet.rates()).calls} == {100}


async def test_samples_beyond_the_limits_become_gaps(monkeypatch: pytest.MonkeyPatch) -> None:
    large = [ProxySample(encoded=bytes(kib << 10)) for kib in (500, 1, 400)]
    assert [sample.gap for sample in within_limits(large)] == ["", "", "traffic-too-large"]
    monkeypatch.setattr(history, "BYTES_MAX", 10)
    async with running_fleet() as fleet:
        assert {gap for _, _, gap in await fleet.gaps()} == {"traffic-too-large"}


@pytest.mark.parametrize(
    ("share", "verdict", "when_idle"),
    [(0, "works", "works"), (0.01, "depends", "works"), (1, "fails", "unknown")],
)
async def test_mesh_why_follows_the_present_calls(
    share: float, verdict: str, when_idle: str
) -> None:
    async with running_fleet() as fleet:
        fleet.web.error_share = share
        report = await fleet.why()
        assert (report.verdict, report.paths[0].hops[0].verdict) == (verdict, verdict)
        assert (report.problem is None) == (verdict == "works")
        assert (await fleet.why("standby")).verdict == "works"
        fleet.web.rate = 0
        assert (await fleet.why()).verdict == when_idle
        fleet.web.rate = 100
        fleet.web.error_share = 0
        assert (await fleet.why()).verdict == "works"


async def test_mesh_why_does_not_blame_a_service_for_the_calls_to_an_empty_subset() -> None:
    empty = Hop("destination", "dc2").fails(EMPTY_SUBSET.found("No proxy matches."))
    async with running_fleet() as fleet:
        fleet.web.error_share = 1
        report = await fleet.why(hops=(empty,))
        assert (report.verdict, report.problem) == ("fails", empty)


async def test_mesh_why_says_that_calls_work_only_if_it_has_seen_that() -> None:
    async with running_fleet() as fleet:

        async def conclusion() -> str:
            text = "\n".join(render(await fleet.why()))
            assert ("Calls work" in text) != ("No fault was found" in text)
            return text.splitlines()[-1]

        fleet.web.rate = 0
        assert "No recent call" in await conclusion()
        fleet.web.rate = 100
        fleet.web.error_share = 0
        assert await conclusion() == "Calls work."
        fleet.web.protocol = "tcp"
        assert "-protocol http" in await conclusion()
        served_as_http = await fleet.why(hops=(Hop("protocol", "dc2"),))
        assert "the primary's service-defaults" in served_as_http.caveat
        fleet.web.protocol = "http"
        fleet.web.rate = 0
        fleet.web.in_flight = 1
        assert "hanging" in await conclusion()
        await fleet.register("pod", "web")
        assert "could not be measured" in await conclusion()
