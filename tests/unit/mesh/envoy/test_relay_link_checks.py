"""What gateways do about large packets, suspicions and the relays' reports (docs/design/tunnels.md)."""

from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.federation.link_report import avoided_relays
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.mesh_gateway import mesh_gateway_resources
from proconsul.mesh.envoy.resources import ResourceSet
from tests.support.imports_support import decoded
from tests.unit.mesh.envoy.test_relay_costs import resources, snapshot


def _segments(options: Any) -> list[int]:
    return [row.int_value for row in options if (row.level, row.name) == (6, 2)]


def _spoke_with(name: str, **changes: Any) -> ResourceSet:
    spoke = snapshot("s0", "pq", 2)
    rows = (replace(row, **changes) if row.name == name else row for row in spoke.datacenters)
    return mesh_gateway_resources(replace(spoke, datacenters=tuple(rows)), Assembly())


@pytest.mark.parametrize(("here", "relays"), [("s0", ""), ("s0", "p"), ("s0", "pq"), ("p", "pq")])
def test_every_cluster_across_the_wan_has_small_packets_and_closes_no_connection(
    here: str, relays: str
) -> None:
    found = resources(here, relays, 2)
    assignments = decoded(found, ClusterLoadAssignment)
    remote = [
        cluster
        for name, cluster in decoded(found, Cluster).items()
        for group in assignments.get(name, cluster.load_assignment).endpoints
        for row in group.lb_endpoints
        if row.endpoint.address.socket_address.port_value >= 1000
    ]
    assert remote
    for cluster in remote:
        assert _segments(cluster.upstream_bind_config.socket_options) == [1340], cluster.name
        assert not cluster.close_connections_on_host_health_failure
        assert all(len(row.tcp_health_check.send.text) < 400 for row in cluster.health_checks)


@pytest.mark.parametrize(("splicer", "expected"), [("/run/splicer", [1340]), ("", [])])
def test_only_a_gateway_with_a_splicer_gets_a_listener_with_small_packets(
    splicer: str, expected: list[int]
) -> None:
    gateway = replace(snapshot("s0", "", 2), splicer_directory=splicer)
    (listener,) = decoded(mesh_gateway_resources(gateway, Assembly()), Listener).values()
    assert _segments(listener.socket_options) == expected


def test_a_suspicion_speeds_up_only_the_checks_of_that_link() -> None:
    clusters = decoded(_spoke_with("p", is_suspected=True), Cluster)
    assert {
        name
        for name, cluster in clusters.items()
        for check in cluster.health_checks
        if check.interval.seconds < 45
    } == {
        "server.p.consul",
        "p.internal.t.consul",
        "relays~checked.server.s0.consul",
        "relays~checked.s0.internal.t.consul",
    }


@pytest.mark.parametrize("is_sibling", [False, True])
def test_an_avoided_relay_becomes_the_last_resort_without_further_checks(is_sibling: bool) -> None:
    found = _spoke_with("s1", avoided_relays=("p",), is_sibling=is_sibling)
    for name in ("server.s1.consul", "s1.internal.t.consul"):
        groups = decoded(found, ClusterLoadAssignment)[name].endpoints
        assert [group.locality.region for group in groups] == ["q", "p"]
        assert not decoded(found, Cluster)[name].health_checks


def test_no_relay_is_avoided_for_a_site_that_all_have_lost() -> None:
    assert avoided_relays({"p": {"cut", "off"}, "q": {"off"}}) == {"cut": ("p",)}
    assert not avoided_relays({"p": {"cut"}})
