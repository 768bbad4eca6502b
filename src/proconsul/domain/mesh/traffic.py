"""The messages with which Envoy's counters travel from agents to their leader, and on to viewers.

Consul has none of them, and none is stored.

See docs/design/envoy.md.
"""

from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import Meta, Struct, field

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import types as catalog
from proconsul.domain.options import QueryOptions
from proconsul.util.errors import WireError

QUERY = "proconsul:traffic"
"""The gossip query with which a leader asks each agent for one `NodeSamples`."""
CALLER_KINDS = (catalog.CONNECT_PROXY, catalog.INGRESS_GATEWAY, catalog.API_GATEWAY)
"""The proxies at which calls begin. Other gateways only forward calls that these have counted."""
PROXY_KINDS = (*CALLER_KINDS, catalog.MESH_GATEWAY, catalog.TERMINATING_GATEWAY)
SAMPLE_BYTES_MAX = 512 << 10
"""The limit for the encoded clusters of one proxy. It is enough for several hundred busy upstreams."""

CounterName = Literal[
    "upstream_rq_1xx",
    "upstream_rq_2xx",
    "upstream_rq_3xx",
    "upstream_rq_4xx",
    "upstream_rq_5xx",
    "upstream_rq_total",
    "upstream_rq_tx_reset",
    "upstream_cx_total",
    "upstream_cx_connect_fail",
    "upstream_cx_connect_attempts_exceeded",
    "upstream_cx_destroy_local_with_active_rq",
    "upstream_cx_none_healthy",
    "upstream_cx_overflow",
    "upstream_cx_rx_bytes_total",
    "upstream_cx_tx_bytes_total",
    "ssl.connection_error",
    "grpc.client_errors",
    "grpc.server_errors",
]
"""Envoy's names. The last two are sums of its counters for each method and status."""
RESPONSES: tuple[CounterName, ...] = (
    "upstream_rq_1xx",
    "upstream_rq_2xx",
    "upstream_rq_3xx",
    "upstream_rq_4xx",
    "upstream_rq_5xx",
)
type CallProtocol = Literal["tcp", "http", "grpc"]
type Count = Annotated[int, Meta(ge=0)]
type Figure = Annotated[float, Meta(ge=0, le=1e30)]
"""A measured value. The bounds exclude infinity and NaN."""
type _Name = Annotated[str, Meta(max_length=1024)]


class LocalReply(NamedTuple):
    """A kind of response that an API gateway sends without calling a service."""

    statistic: str
    """The end of the names of Envoy's counters."""
    counter: CounterName
    description: str


LOCAL_REPLIES = {
    "no-route": LocalReply("no_route", "upstream_rq_4xx", "404, no route"),
    "bad-path": LocalReply(
        "downstream_rq_failed_path_normalization", "upstream_rq_4xx", "400, invalid path"
    ),
    "no-jwt": LocalReply("jwt_authn.denied", "upstream_rq_4xx", "401, no valid JWT"),
    "forbidden": LocalReply("rbac.denied", "upstream_rq_4xx", "403, forbidden"),
    "rate-limit": LocalReply(
        "http_local_rate_limit.enforced", "upstream_rq_4xx", "429, rate limit"
    ),
    "redirect": LocalReply("rq_redirect", "upstream_rq_3xx", "redirect"),
    "no-cluster": LocalReply("no_cluster", "upstream_rq_5xx", "503, backend not loaded"),
    "bad-route": LocalReply("rq_direct_response", "upstream_rq_5xx", "500, invalid route"),
}
"""The keys are part of the JSON output."""


class Callee(Struct, frozen=True, array_like=True):
    """A service in a datacenter or in a peer. It is empty for the clusters of a forwarding gateway."""

    service: _Name = ""
    datacenter: _Name = ""
    peer: _Name = ""
    subset: _Name = ""
    local_reply: _Name = ""
    """A key of `LOCAL_REPLIES` if the proxy itself has responded. The other fields are then empty."""

    def is_readable(self, authorizer: Authorizer) -> bool:
        """Returns True if a token may see figures about this service."""
        if not self.service:  # the name of a gateway's cluster can reveal any service or server
            return bool(self.local_reply) or authorizer.reads_whole_catalog()
        return (authorizer.for_imported() if self.peer else authorizer).service_read(self.service)


class ClusterSample(Struct, array_like=True):
    """What an Envoy has counted for one cluster, or for one failover target of an HTTP cluster."""

    name: _Name
    callee: Callee
    protocol: CallProtocol
    zone: Callee | None = None
    """The target that has sent these responses. The sample without a zone includes them."""
    is_failover: bool = False
    counters: dict[CounterName, Count] = {}
    open: Count = 0
    """The connections that are open now."""
    latency_ms: dict[Count, Count] = {}
    """The number of responses by their time, which is rounded down to two significant digits."""
    forbidden: Count = 0
    """The responses with 403 or gRPC's PERMISSION_DENIED. Older leaders refuse new keys in `counters`."""


class ProxySample(GoStruct, frozen=True):
    """One reading of a proxy, or the reason why it could not be read."""

    proxy_id: str = ""
    gap: _Name = ""
    """The ID of a cause in `causes.traffic`. If it is set, the other fields are empty."""
    stream_id: _Name = ""
    """It changes when Envoy or its agent restarts. Only samples of one stream can be compared."""
    read_at: Figure = 0.0
    """Seconds on the agent's monotonic clock."""
    encoded: bytes = b""
    """A list of `ClusterSample` in MessagePack. It stays encoded, so that its size is small and known."""

    def clusters(self) -> list[ClusterSample]:
        """Decodes the clusters. Raises `WireError`."""
        if len(self.encoded) > SAMPLE_BYTES_MAX:
            raise WireError(f"the sample of {self.proxy_id} exceeds {SAMPLE_BYTES_MAX} bytes")
        if not self.encoded:
            return []
        try:
            return msgspec.msgpack.decode(self.encoded, type=list[ClusterSample])
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise WireError(f"the sample of {self.proxy_id} is invalid: {error}") from None

    def follows(self, earlier: ProxySample) -> bool:
        """Returns True if the two samples are of one stream, and a plausible number of seconds apart."""
        is_same = not (self.gap or earlier.gap) and self.stream_id == earlier.stream_id
        return is_same and 0.1 <= self.read_at - earlier.read_at <= 60


class NodeSamples(QueryOptions, frozen=True):
    """An agent's report about all its proxies."""

    datacenter: str = ""
    node: str = ""
    samples: list[ProxySample] = field(default_factory=list)


class TrafficRequest(QueryOptions, frozen=True):
    """Asks the leader of a datacenter about the proxies there."""

    datacenter: str = ""
    source: str = ""
    """If it is set, only the proxies of this service count."""


class SampledProxy(GoStruct, frozen=True):
    """A sample with the names that the catalog has for its proxy."""

    service: str
    node: str
    sample: ProxySample


class MeasuredCall(GoStruct, frozen=True, kw_only=True):
    """The calls from one service to another. Rates are per second, and percentiles in milliseconds."""

    source: str
    source_datacenter: str = ""
    destination: str
    destination_datacenter: str
    destination_peer: str
    protocol: str
    rate: Figure
    """Requests, or connections for TCP. Retries do not count."""
    errors: Figure
    rejected: Figure
    """Responses with 4xx, or with a gRPC status that blames the caller."""
    forbidden: Figure = 0.0
    """The part of `rejected` with 403 or PERMISSION_DENIED, which is how an intention denies a request."""
    open: Count
    bytes: Figure
    p50: Figure | None
    p95: Figure | None
    p99: Figure | None
    local_reply: str = ""
    """Why an API gateway has responded itself, such as `no-route`. It is then also the destination."""


class DatacenterTraffic(GoStruct, frozen=True):
    """The calls that begin in one datacenter."""

    window_seconds: Figure = 0.0
    calls: list[MeasuredCall] = field(default_factory=list)
    measured: list[str] = field(default_factory=list)
    """The services of which at least one proxy was read."""
    unread: list[SampledProxy] = field(default_factory=list)
    is_filtered: bool = False
    """True if the token may not read all services there."""
