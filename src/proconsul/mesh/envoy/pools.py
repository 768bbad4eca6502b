"""How long a calling proxy reuses its HTTP connections to a target (docs/design/calls.md).

Nothing here closes a connection that carries a call, and nothing sends pings. `proxycfg.pools` finds out
which targets allow long-lived pools, and `pooled_callers` is the called side.

Between sites, the local age of 5 s would make infrequent calls take 3.1 round trips instead of 1.0 (`python
-m bench.links --http`). These limits apply there, and need no agent. A dash changes nothing:

    target                                         HTTP/1 idle    HTTP/1 age              HTTP/2 age
    one instance, one route                        45 s           10 minutes              45 s
    several remote gateways, a detour, a tunnel    13 s           -                       13 s
      or a failover target, or between branches
    several instances behind the gateways          -              45 s or 150 requests    13 s

Each of Envoy's threads has its own pool. A sidecar's listener for a remote upstream therefore uses exact
balancing, which gives all infrequent calls to the first thread. Calls still alternate between gateways, and
between an edge's threads, so each connection sees longer pauses than the application makes.

A call after the idle time or the age takes up to three round trips, which count towards a `RequestTimeout`. A
busy HTTP/1 connection returns from a detour only at its age.
"""

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from msgspec import Struct

from proconsul.mesh.envoy import clusters, profile

POOL_HINT = "proconsul-pool"
"""A caller offers this ALPN name if it renews its pool on change. It is shorter than the other hints."""
AGE_S_MAX = 600
"""Calls then return from a detour, and certificates are checked again."""
STALE_S_MAX = 45
"""No new call takes a connection that has been broken for this long, even without an agent."""
REDUNDANT_STALE_S_MAX = 13
"""The same if a new connection may find another route, and no catalog would report the failure in time."""
SPREAD_REQUESTS = 150
"""An HTTP/1 connection then gives way to one to another instance. Under 1% of calls wait for that."""


class KeptPool(Struct, frozen=True):
    """The facts about a target whose connections are kept."""

    version: str
    """A digest of all that the connections depend on. Envoy drains a cluster's pools when it changes."""
    has_other_routes: bool = False
    hides_instances: bool = False
    """True if a gateway chooses among several instances, which it does once for each connection."""


def keep_connections(cluster: Cluster, protocol: str, pool: KeptPool) -> None:
    """Sets the limits of an HTTP cluster's connections.

    A silently broken HTTP/1 connection takes only one request, so a limit for its idle time suffices. One of
    HTTP/2 takes all requests, so it has to age.
    """
    stale_s = REDUNDANT_STALE_S_MAX if pool.has_other_routes else STALE_S_MAX
    options = profile.pool_options(protocol, idle_ms=1000 * stale_s)
    limits = options.common_http_protocol_options
    if protocol in profile.HTTP2_PROTOCOLS:
        age_s = REDUNDANT_STALE_S_MAX if pool.hides_instances else stale_s
    elif pool.hides_instances:
        age_s = STALE_S_MAX
        limits.max_requests_per_connection.value = SPREAD_REQUESTS
    else:
        age_s = AGE_S_MAX
    limits.max_connection_duration.FromSeconds(age_s)
    clusters.set_pool_options(cluster, options)
    cluster.metadata.filter_metadata["proconsul"]["pool"] = pool.version
