"""The clusters of an upstream that fails over from dc1 to dc2."""

from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.domain.mesh.config_entries import kinds
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget, add_clusters
from tests.support.proxy_support import chain_of

FIRST = "db.default.dc1.internal.t.consul"
SECOND = f"failover-target~1~{FIRST}"


def clusters(
    *, is_healthy: bool = True, by_gateway: bool = True, timeout_s: int = 0
) -> dict[str, Any]:
    failover = {"*": kinds.ServiceResolverFailover(datacenters=["dc2"])}
    resolver = kinds.ServiceResolverConfigEntry(
        kinds.SERVICE_RESOLVER, "db", failover=failover, connect_timeout_ns=timeout_s * 10**9
    )
    targets = {
        "db.default.dc1": UpstreamTarget(
            "dc1", "at-home", "", (ClusterEndpoint("10.0.0.1", 1, is_healthy),)
        ),
        "db.default.dc2": UpstreamTarget(
            "dc2", "abroad", "", (ClusterEndpoint("10.0.0.2", 1),), by_gateway
        ),
    }
    assembly = Assembly()
    add_clusters(assembly, "web", ResolvedUpstream(chain_of("db", resolver), targets))
    resources = assembly.finish().of_type(CLUSTER)
    return {name: Cluster.FromString(resource.body) for name, resource in resources.items()}


def test_a_target_is_given_up_quickly_unless_it_is_the_last() -> None:
    first = clusters()[FIRST]
    second = clusters()[SECOND]
    assert first.connect_timeout.ToMilliseconds() == 3000
    assert first.outlier_detection.max_ejection_percent.value == 100
    assert second.connect_timeout.ToMilliseconds() == 5000
    assert second.outlier_detection.max_ejection_percent.value < 100


def test_the_timeout_of_a_resolver_is_kept() -> None:
    assert clusters(timeout_s=3)[FIRST].connect_timeout.seconds == 3


def test_each_target_has_a_cluster_with_its_server_name() -> None:
    assert b"at-home" in clusters()[FIRST].transport_socket.typed_config.value
    assert b"abroad" in clusters()[SECOND].transport_socket.typed_config.value


def test_no_cluster_is_replaced_when_the_first_target_becomes_critical() -> None:
    assert clusters(is_healthy=False) == clusters()


def test_targets_without_gateways_share_a_cluster() -> None:
    assert set(clusters(by_gateway=False)) == {FIRST, f"failover~{FIRST}"}


def test_statistics_of_tcp_name_the_target_that_gets_the_connections() -> None:
    failed = clusters(is_healthy=False)
    direct = clusters(is_healthy=False, by_gateway=False)
    assert failed[FIRST].alt_stat_name == ""
    for cluster in (failed[SECOND], direct[FIRST]):
        assert cluster.alt_stat_name.endswith("~db.default.dc2.internal.t.consul")
