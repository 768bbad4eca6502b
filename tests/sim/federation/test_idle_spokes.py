"""An idle spoke costs the same however many other spokes there are (docs/design/gossip.md)."""

import pytest

from tests.support.simulation.federation import Federation
from tests.support.simulation.many_sites import add_hub, add_sites, mean_usage
from tests.support.simulation.wan_meter import WanMeter

SETTLE_S = 450
"""Gossip needs a minute or two to report a failure, and slows down two minutes after its last rumour
(docs/design/tunnels.md). The connections that it has opened meanwhile close still later."""
PERIOD_S = 600
"""An idle site exchanges its gossip state once in this time, and renews its blocking queries twice."""


def idle_cost(federation: Federation, meter: WanMeter, names: list[str]) -> tuple[float, float]:
    """Returns the connections and the bytes per second and site."""
    federation.sleep(SETTLE_S)
    meter.take()
    federation.sleep(PERIOD_S)
    connections, sizes = mean_usage(meter.take(), names, PERIOD_S)
    return sum(connections.values()), sum(sizes.values())


@pytest.mark.nightly
def test_idle_spokes_send_each_other_no_rpc_but_know_their_distance(federation: Federation) -> None:
    def called_by(name: str) -> set[str]:
        pool = federation.server(name).agent.core.server.network.connections
        return {to.datacenter for to, _ in pool._connections} - {name}

    with WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, ["dc2", "dc3", "dc4"], branches=["dc4"])
        federation.sleep(25)
        meter.take()
        federation.sleep(20)
        connections, sizes = mean_usage(meter.take(), ["dc2", "dc3", "dc4"], 20)
    assert sum(connections.values()) < 0.1
    assert 100 < sum(sizes.values()) < 1200
    assert called_by("dc2") == called_by("dc4") == {"dc1"}
    distant = federation.server("dc4").agent.core.server.network.gossip.distant
    assert distant.round_trips_s({"dc1": [0.6]}).keys() == {"dc2", "dc3"}
    assert federation.server("dc2").put("/v1/kv/a?dc=dc4")
    assert called_by("dc2") == {"dc1", "dc4"}
    rows = federation.server("dc2").get("/v1/internal/federation-status")["Datacenters"]
    assert [(row["AliveServers"], row["FailedServers"]) for row in rows] == [(1, 0)] * 4


@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_twice_the_spokes_cost_each_no_more_even_if_some_are_off(federation: Federation) -> None:
    names = [f"dc{number}" for number in range(2, 18)]
    with WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, names[:8], branches=names[::8])
        _, bytes_before = idle_cost(federation, meter, names[:8])
        add_sites(federation, names[8:], branches=names[::8])
        federation.server(names[-1]).power_off()
        assert not federation.server("dc3").http("GET", f"/v1/status/leader?dc={names[-1]}")
        connections, bytes_after = idle_cost(federation, meter, names[:8])
    assert connections < 0.1
    assert bytes_after < 1.2 * bytes_before
