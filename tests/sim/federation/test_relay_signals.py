"""The servers' signal moves calls within 15 s, although gateways check an idle link rarely.

See docs/design/tunnels.md.
"""

from unittest import mock

import pytest

from proconsul.federation.transport import routes
from proconsul.federation.transport.routes import RouteMonitor
from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.rpc.routing.outages import PAUSE_S, PROBE_S
from tests.sim.federation.layouts import starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService, Service

pytestmark = pytest.mark.ci

BOTH = "server,gateway"
ACCIDENT_S = 15


def two_relays(federation: Federation) -> None:
    federation.add_datacenter("dc1", a1=BOTH)
    federation.add_datacenter("dc2", b1=BOTH)
    federation.set_relays("dc1", "dc2")


def two_spokes(federation: Federation) -> None:
    two_relays(federation)
    federation.add_spoke("dc3", c1=BOTH)
    federation.add_spoke("dc4", d1=BOTH)


def _services(federation: Federation) -> tuple[Service, Service]:
    api = AddedService(federation["d1"], "api")
    web = AddedService(federation["c1"], "web", ["api.dc4"])
    federation["a1"].run("intention create dc:dc3/web api")
    federation.until(lambda: web.calls(api))
    return web, api


def _clusters(federation: Federation, machine: str) -> dict[str, bytes]:
    resources = federation[machine].running["gateway"].program.resources
    return {name: row.body for name, row in resources.of_type(CLUSTER).items()}


def _leaves_the_first_relay(federation: Federation) -> str:
    """Returns the caller's status while dc1 reaches only the caller."""
    web, api = _services(federation)
    before = _clusters(federation, "c1")
    federation.cut_link("dc1", "dc2")
    federation.cut_link("dc1", "dc4")
    federation.sleep(ACCIDENT_S)
    began = federation.now
    assert web.calls(api)
    assert federation.now - began < 1
    federation.sleep(PAUSE_S + PROBE_S)  # The server skips dc4 until its next probe.
    status = " ".join(federation["c1"].try_run("federation status").output.split())
    federation.broken_links.clear()
    federation.until(lambda: _clusters(federation, "c1") == before, 150)
    assert web.calls(api)
    return status


@starts_from(two_spokes)
def test_a_spoke_leaves_and_blames_a_first_relay_that_has_lost_the_destination(
    federation: Federation,
) -> None:
    status = _leaves_the_first_relay(federation)
    assert "detour through dc2, because the link from dc1 to dc4 is broken" in status
    assert "the gateways of dc2 get no answer" not in status


@pytest.mark.nightly
@pytest.mark.parametrize("options", ["-branch", "-branch -outbound-only"])
@starts_from(two_relays)
def test_a_branch_leaves_such_a_relay_for_another_branch(
    federation: Federation, options: str
) -> None:
    federation.add_site("dc3", options, c1=BOTH)
    federation.add_site("dc4", options, d1=BOTH)
    _leaves_the_first_relay(federation)


@pytest.mark.parametrize("link", [("dc3", "dc1"), ("dc1", "dc4")], ids="-".join)
@pytest.mark.parametrize(
    ("has_agents", "within_s"),
    [(True, ACCIDENT_S), pytest.param(False, 60, marks=pytest.mark.nightly)],
)
@starts_from(two_spokes)
def test_calls_get_around_a_link_on_either_side_of_the_first_relay(
    federation: Federation, link: tuple[str, str], has_agents: bool, within_s: float
) -> None:
    web, api = _services(federation)
    for machine in () if has_agents else federation.machines.values():
        machine.stop("agent")
    federation.cut_link(*link)
    federation.sleep(within_s)
    began = federation.now
    assert web.calls(api)
    assert federation.now - began < 1


@starts_from(two_spokes)
def test_a_site_that_hears_nobody_changes_neither_its_own_clusters_nor_another_spokes(
    federation: Federation,
) -> None:
    """An overloaded site looks the same."""
    federation.sleep(150)  # The suspicions of the joins end.
    before = {name: _clusters(federation, name) for name in ("a1", "c1", "d1")}
    federation.cut_link("dc3", "dc1")
    federation.cut_link("dc3", "dc2")
    federation.sleep(25)
    assert [name for name in before if _clusters(federation, name) != before[name]] == ["a1"]


@pytest.mark.parametrize("link", [("dc3", "dc1"), ("dc1", "dc4")], ids="-".join)
@starts_from(two_spokes)
def test_a_server_replaces_its_unused_connection_to_another_spoke(
    federation: Federation, link: tuple[str, str]
) -> None:
    """A probe of the route would also replace it, but only after gossip has happened to dial that spoke."""
    federation.sleep(150)  # The suspicions of the joins end.
    assert federation.is_connected()
    with mock.patch.object(RouteMonitor, "_take_due", return_value=set()):
        federation.cut_link(*link, both=False)
        federation.sleep(ACCIDENT_S)
        assert federation["c1"].put("/v1/kv/probe?dc=dc4")


@starts_from(two_spokes)
def test_a_server_renews_a_connection_from_an_outage_although_no_probe_has_seen_a_detour(
    federation: Federation,
) -> None:
    """The detour may have ended just before the probe, and the connection would stay on it for ever."""
    federation.sleep(150)  # The suspicions of the joins end.
    assert federation.is_connected()
    federation.sleep(5)
    pool = federation["c1"].agent.core.pool
    with (
        mock.patch.object(routes, "next_hop", return_value="dc1"),
        mock.patch.object(pool, "retire", wraps=pool.retire) as retire,
    ):
        federation.cut_link("dc1", "dc4", both=False)
        federation.sleep(ACCIDENT_S + 10)
    assert retire.call_args_list.count(mock.call("dc4")) == 1


@starts_from(two_spokes)
def test_a_server_that_dials_past_its_gateway_has_the_link_checked_immediately(
    federation: Federation,
) -> None:
    """Its pings then succeed, although the gateway still uses the broken link."""
    federation.sleep(150)  # The suspicions of the joins end.
    before = _clusters(federation, "c1")
    federation.cut_link("dc3", "dc1", both=False)
    assert federation["c1"].get("/v1/status/leader?dc=dc1")
    federation.sleep(1.5)
    assert _clusters(federation, "c1") != before
