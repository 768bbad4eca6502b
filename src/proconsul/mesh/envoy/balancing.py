"""Applies the `LoadBalancer` of a resolver. Clusters get the policy, and routes the inputs of the hash."""

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.route.v3.route_components_pb2 import RouteAction

from proconsul.domain.mesh.config_entries.load_balancer import (
    RING_SIZE_MAX,
    CookieConfig,
    LoadBalancer,
)
from proconsul.mesh.envoy.clusters import duration

_RING_SIZE_MIN = 1024
"""Envoy's default, which it does not lower for a smaller maximum."""


def balance_cluster(cluster: Cluster, balancer: LoadBalancer | None) -> None:
    """Sets how a cluster chooses an endpoint."""
    if not balancer or not balancer.policy:
        return
    cluster.lb_policy = Cluster.LbPolicy.Value(balancer.policy.upper())
    if ring := balancer.ring_hash_config:
        sizes = cluster.ring_hash_lb_config
        largest = ring.maximum_ring_size or RING_SIZE_MAX
        sizes.minimum_ring_size.value = ring.minimum_ring_size or min(_RING_SIZE_MIN, largest)
        sizes.maximum_ring_size.value = largest
    if (least := balancer.least_request_config) and least.choice_count:
        cluster.least_request_lb_config.choice_count.value = least.choice_count


def balance_route(action: RouteAction, balancer: LoadBalancer | None) -> None:
    """Sets which parts of a request are hashed."""
    if not balancer:
        return
    for wanted in balancer.hash_policies or ():
        if not (wanted.field or wanted.source_ip):
            continue
        policy = action.hash_policy.add(terminal=wanted.terminal)
        match wanted.field:
            case "header":
                policy.header.header_name = wanted.field_value
            case "query_parameter":
                policy.query_parameter.name = wanted.field_value
            case "cookie":
                cookie = wanted.cookie_config or CookieConfig()
                policy.cookie.name = wanted.field_value
                policy.cookie.path = cookie.path
                if cookie.session or cookie.ttl_ns:
                    policy.cookie.ttl.CopyFrom(duration(cookie.ttl_ns / 1e9))
            case _:
                policy.connection_properties.source_ip = True
