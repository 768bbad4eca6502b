"""The status and the matrix of many datacenters, of which some are off, offline or outbound-only."""

import asyncio
from collections.abc import Iterator
from copy import replace

import pytest

from proconsul.cli.federation.status import ALIKE_MAX, render
from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.diagnostics.overview.matrix import Matrix
from proconsul.domain.diagnosis.causes.replication import KEYS_LAG
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.federation.status.completion import completed, of_health
from proconsul.federation.status.health.verdict import with_findings_at_their_sites
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.status_report import FederationStatus
from proconsul.runtime.scope import TaskScope
from tests.support.many_sites import HUB, ManySites, modelled_probes
from tests.support.probe_report_support import wall

pytestmark = pytest.mark.virtual_time

SIZES = [20, pytest.param(200, marks=pytest.mark.nightly)]


@pytest.fixture(autouse=True)
def _model() -> Iterator[None]:
    with modelled_probes():
        yield


def roots(report: FederationStatus) -> list[tuple[str, str]]:
    ranked = root_causes_first(report.shown())
    return [
        (finding.cause.code, str(finding.fault or "")) for finding, root in ranked if root is None
    ]


async def matrix_of(sites: ManySites, here: str = HUB) -> Matrix:
    async with TaskScope("test") as scope:
        return (await LiveMatrix(sites.client(here), scope.spawn, wall).get(0, 0))[1]


@pytest.mark.ci
async def test_a_hundred_dead_sites_neither_delay_nor_fail_the_other_hundred() -> None:
    sites = ManySites(200)
    sites.off = set(sites.names[1::2])
    started = wall()
    report = await sites.status()
    assert wall() - started < 8
    assert len(report.datacenters) == 200
    assert {row.datacenter for row in report.findings if row.is_fault} == sites.off - sites.ships
    assert sites.dialled == sites.off - sites.roles.outbound_only


@pytest.mark.parametrize("total", SIZES)
async def test_ships_that_are_away_are_no_fault(total: int) -> None:
    sites = ManySites(total)
    sites.off = sites.ships
    report = await sites.status()
    assert (report.healthy, roots(report), report.shown()) == (True, [], {})
    assert {row.datacenter for row in report.datacenters if row.last_seen} == sites.ships
    assert "last contact 2001-" in "".join(render(report))
    matrix = await matrix_of(sites)
    assert (matrix.state, matrix.causes, len(matrix.datacenters)) == ("works", [], total)
    assert {row.name for row in matrix.datacenters if row.state == "offline"} == sites.ships
    assert len(matrix.links) < 3 * total
    assert sites.pings < 20 * total  # All pairs would take 2 * total**2.


async def test_only_the_primary_says_who_lags_and_many_lags_are_folded() -> None:
    report = await ManySites(20).status()
    liar, accused, *lagging = (row.datacenter for row in report.datacenters if not row.primary)
    claims = {HUB: lagging, liar: [accused]}

    def with_claims(route: ProbedRoute) -> ProbedRoute:
        sender = route.datacenter
        lags = (of_health(KEYS_LAG.found(), name, sender) for name in claims.get(sender, ()))
        return replace(route, findings=tuple(lags))

    probed = with_findings_at_their_sites([*map(with_claims, report.routes.values())])
    findings = completed(probed, HUB, "s1", HUB, ())
    assert {row.datacenter: row.seen_from for row in findings} == {liar: liar} | dict.fromkeys(
        lagging, HUB
    )
    shown = "".join(render(replace(report, findings=findings)))
    assert shown.count("(keys-lag)") == ALIKE_MAX + 1


async def test_a_ship_that_is_there_shows_its_faults() -> None:
    sites = ManySites(4)
    sites.expired = {"ship-000"}
    assert roots(await sites.status()) == [("certificate-expired", "certificate/ship-000")]


@pytest.mark.ci
@pytest.mark.parametrize("total", SIZES)
@pytest.mark.parametrize(
    ("relays", "here"),
    [((HUB,), HUB), ((HUB,), "shop-004"), ((HUB, "paris"), "paris"), ((HUB, "paris"), "kiosk-001")],
)
async def test_a_dead_relay_is_one_finding(total: int, relays: tuple[str, ...], here: str) -> None:
    sites = ManySites(total, relays)
    sites.off = {HUB}
    report = await sites.status(here)
    assert [fault for _, fault in roots(report)] == [f"gateway/{HUB}"]
    assert "\n".join(render(report)).count("\n") < 50
    started = wall()
    matrix = await matrix_of(sites, here)
    assert wall() - started < 25
    assert [cause.id for cause in matrix.causes] == [f"gateway/{HUB}"]


@pytest.mark.parametrize("here", [HUB, "kiosk-001", "shop-004"])
async def test_a_missing_tunnel_is_not_blamed_on_the_sites_address(here: str) -> None:
    sites = ManySites(6)
    sites.closed = {"kiosk-001"}
    report = await sites.status(here)
    assert roots(report) == [("no-tunnel", "gateway/kiosk-001")]
    assert "-wan-address" not in "".join(render(report))


@pytest.mark.parametrize("here", [HUB, "kiosk-001", "shop-004"])
async def test_a_relay_without_tunnels_keeps_its_other_routes(here: str) -> None:
    sites = ManySites(6)
    sites.closed = set(sites.roles.outbound_only)
    sites.banners[HUB] = Banner.TUNNELS_UNSUPPORTED
    report = await sites.status(here)
    assert roots(report) == [("tunnels-unsupported", f"gateway/{HUB}")]
    assert report.towards("depot-003").reachable


async def test_a_site_that_only_calls_out_learns_of_the_option() -> None:
    sites = ManySites(6)
    sites.closed = {"shop-004"}
    output = "".join(render(await sites.status("shop-004")))
    assert "-wan-address" in output
    assert "federation site -outbound-only shop-004" in output


@pytest.mark.nightly
async def test_an_open_matrix_asks_four_spokes_a_second() -> None:
    sites = ManySites(100)
    asked = []
    status = sites.status

    async def counted(here: str, *rest: object) -> FederationStatus:
        asked.append(here)
        await asyncio.sleep(8 if here == HUB else 0)  # A real server reuses its report.
        return await status(here, *rest)

    sites.status = counted
    async with TaskScope("test") as scope:
        live = LiveMatrix(sites.client(), scope.spawn, wall)
        index, _ = await live.get(0, 0)
        asked.clear()
        assert (await live.get(index, 30))[0] == index
    assert 0 < len(asked) <= 4 * 30
