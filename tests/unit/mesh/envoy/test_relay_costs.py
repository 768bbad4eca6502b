"""What the routes through relays cost as sites are added, and where marked streams lead.

See docs/design/tunnels.md.
"""

from copy import replace

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.federation.topology import Topology
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.mesh_gateway import MeshGatewaySnapshot, mesh_gateway_resources
from proconsul.mesh.envoy.resources import CLUSTER, ResourceSet
from tests.support.imports_support import decoded
from tests.support.relay_support import gateway_snapshot
from tests.support.simulation import envoy_rules as rules


def snapshot(here: str, relays: str, spokes: int) -> MeshGatewaySnapshot:
    """Each letter of `relays` is one. The spokes are s0, s1 and so on."""
    names = tuple(f"s{number}" for number in range(spokes))
    ports = {name: port for port, name in enumerate((*relays, *names), 1000)}
    return gateway_snapshot(here, Topology(1, tuple(relays), names), ports)


def resources(here: str, relays: str, spokes: int) -> ResourceSet:
    found = mesh_gateway_resources(snapshot(here, relays, spokes), Assembly())
    assert not found.problems
    return found


def checks_per_s(here: str, there: str, relays: str, spokes: int) -> float:
    found = resources(here, relays, spokes)
    port = snapshot(there, relays, spokes).binds[0].port
    assignments = decoded(found, ClusterLoadAssignment)
    return sum(
        1000 / check.interval.ToMilliseconds()
        for name, cluster in decoded(found, Cluster).items()
        for check in cluster.health_checks
        for group in assignments[name].endpoints
        for row in group.lb_endpoints
        if row.endpoint.address.socket_address.port_value == port
        and not row.endpoint.health_check_config.disable_active_health_check
    )


@pytest.mark.parametrize("spokes", [2, 30])
@pytest.mark.parametrize(
    ("relays", "relay", "per_link"), [("p", "p", 0.06), ("pq", "p", 0.16), ("pq", "q", 0.12)]
)
def test_the_checks_on_a_link_do_not_depend_on_the_number_of_sites(
    relays: str, relay: str, per_link: float, spokes: int
) -> None:
    by_spoke = checks_per_s("s0", relay, relays, spokes)
    by_relay = checks_per_s(relay, "s0", relays, spokes)
    assert by_spoke + by_relay == pytest.approx(per_link, abs=0.01)


def test_the_checks_between_two_relays_do_not_depend_on_the_number_of_sites() -> None:
    assert checks_per_s("p", "q", "pq", 2) == checks_per_s("p", "q", "pq", 30)


@pytest.mark.parametrize(("here", "bytes_per_site"), [("s0", 2500), ("p", 16_000)])
def test_the_configuration_for_a_hundred_sites_is_small(here: str, bytes_per_site: int) -> None:
    by_type = resources(here, "pq", 100).by_type
    assert (
        sum(len(row.body) for rows in by_type.values() for row in rows.values())
        < 100 * bytes_per_site
    )


@pytest.mark.parametrize("here", ["s0", "p"])
def test_a_new_site_changes_no_other_cluster(here: str) -> None:
    before, after = (resources(here, "pq", count).of_type(CLUSTER) for count in (3, 4))
    assert before.items() <= after.items()


@pytest.mark.parametrize("relays", ["p", "pq", "pqr"])
@pytest.mark.parametrize("has_gateways", [True, False])
@pytest.mark.parametrize(("listener", "received"), [("transit", 1), ("onward", 2)])
def test_a_marked_stream_leaves_with_fewer_marks_and_unmarked_only_to_a_checked_address(
    relays: str, has_gateways: bool, listener: str, received: int
) -> None:
    """A branch can withdraw its gateways, which must not lift the checks for its next ones."""
    relay = snapshot("p", relays, 1)
    rows = (
        row if has_gateways or row.name != "s0" else replace(row, gateways=(), server_gateways=())
        for row in relay.datacenters
    )
    found = mesh_gateway_resources(replace(relay, datacenters=tuple(rows)), Assembly())
    (entrance,) = (
        row for name, row in decoded(found, Listener).items() if name.startswith(listener)
    )
    filters = (entry for chain in entrance.filter_chains for entry in chain.filters)
    targets = {
        rules.settings(entry).cluster for entry in filters if entry.name.endswith("tcp_proxy")
    }
    assert len(targets) >= 2
    for name in targets - ({"onward"} - {listener}):
        cluster = decoded(found, Cluster)[name]
        assert cluster.health_checks
        assert cluster.common_lb_config.healthy_panic_threshold.value == 0
        for group in decoded(found, ClusterLoadAssignment)[name].endpoints:
            for row in group.lb_endpoints:
                sent = rules.marks(cluster, row)
                assert sent < received
                assert sent or not row.endpoint.health_check_config.disable_active_health_check
