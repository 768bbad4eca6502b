"""Binds each filter chain of a device to one port.

The endpoints of a cluster are in subsets that are named after their ports, and a chain asks for one subset.
The first port needs that too. Its cluster keeps its name when the port changes, and Envoy updates clusters
before listeners. In between, a call that has named the old port would reach the new one.
"""

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.base_pb2 import Metadata

from proconsul.mesh.envoy.resources import XdsResource

_BALANCER = "envoy.lb"
_KEY = "port"


def port_subset(port: int) -> Metadata:
    """Returns the `metadata_match` of a route or a TCP proxy that leads only to this port."""
    metadata = Metadata()
    metadata.filter_metadata[_BALANCER][_KEY] = str(port)
    return metadata


def with_port_subsets(resource: XdsResource) -> XdsResource:
    """Returns the cluster with these subsets. A chain from before an upgrade asks for none, and gets any."""
    cluster = Cluster.FromString(resource.body)
    for group in cluster.load_assignment.endpoints:
        for member in group.lb_endpoints:
            port = member.endpoint.address.socket_address.port_value
            member.metadata.MergeFrom(port_subset(port))
    subsets = cluster.lb_subset_config
    subsets.fallback_policy = subsets.ANY_ENDPOINT
    subsets.subset_selectors.add(keys=[_KEY], fallback_policy="NO_FALLBACK")
    return XdsResource.of(resource.name, cluster)
