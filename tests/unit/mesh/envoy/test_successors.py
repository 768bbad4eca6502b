"""A current Envoy gets the successors of deprecated fields, with the same values."""

from copy import replace

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.extensions.clusters.dns.v3.dns_cluster_pb2 import DnsCluster
from google.protobuf.json_format import MessageToDict

from proconsul.mesh.envoy import clusters
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.resources import CLUSTER, ResourceSet, XdsResource
from proconsul.mesh.envoy.successors import with_successors


def _cluster(host: str, *, is_logical: bool = False) -> XdsResource:
    priorities = (Priority((ClusterEndpoint(host, 1),)),)
    cluster = clusters.new_cluster("db", 1)
    return clusters.with_endpoints(cluster, priorities, is_dns_logical=is_logical)[0]


@pytest.mark.parametrize("is_logical", [False, True])
def test_a_cluster_and_its_fallback_keep_their_settings_for_dns(*, is_logical: bool) -> None:
    built = _cluster("db.example", is_logical=is_logical)
    resources = ResourceSet.of([replace(built, fallback=built)])
    sent = with_successors(resources, Assembly()).of_type(CLUSTER)["db"]
    assert sent.fallback == replace(sent, fallback=None)
    cluster = Cluster.FromString(sent.body)
    assert [field.name for field, _ in cluster.ListFields() if field.GetOptions().deprecated] == []
    settings = DnsCluster.FromString(cluster.cluster_type.typed_config.value)
    assert settings.all_addresses_in_single_endpoint is is_logical
    settings.ClearField("all_addresses_in_single_endpoint")
    assert MessageToDict(settings, preserving_proto_field_name=True) == {
        "dns_refresh_rate": "10s",
        "dns_failure_refresh_rate": {"base_interval": "1s", "max_interval": "5s"},
        "respect_dns_ttl": True,
        "dns_lookup_family": "V4_PREFERRED",
    }


def test_other_clusters_stay_as_they_are() -> None:
    resources = ResourceSet.of([_cluster("192.0.2.1")])
    assert with_successors(resources, Assembly()) == resources
