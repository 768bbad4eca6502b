"""Fetches an Envoy's statistics, and sorts them by cluster. That Envoy is less trusted than its agent."""

import asyncio
import re
import socket
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, NamedTuple, get_args
from urllib.parse import quote

import msgspec
from msgspec import Meta, Struct

from proconsul.domain.mesh.traffic import (
    LOCAL_REPLIES,
    Callee,
    CallProtocol,
    ClusterSample,
    CounterName,
)
from proconsul.mesh.statistics_socket import SECRET_HEADER, socket_name
from proconsul.net.http.client import send_request

RESPONSE_BYTES_MAX = 16 << 20
_NAME_CHARS_MAX = 1024
_COUNTERS: Mapping[str, CounterName] = {name: name for name in get_args(CounterName)}
_OPEN = "upstream_cx_active"
_LATENCY = "upstream_rq_time"
_FORBIDDEN = "upstream_rq_403"
_WANTED = "|".join(map(re.escape, (*_COUNTERS, _OPEN, _LATENCY, _FORBIDDEN)))
_LOCAL = "|".join(re.escape(reply.statistic) for reply in LOCAL_REPLIES.values())
_FILTER = rf"^cluster\..*\.({_WANTED}|grpc\..*\.[1-9]\d?)$|\.({_LOCAL})$"
_TARGET = f"/stats?usedonly&format=json&histogram_buckets=detailed&filter={quote(_FILTER)}"
_FAILOVER_PREFIX = re.compile(r"failover(?:-target~\d+|(?P<tcp_target>-[0-9a-f]{8}))?~")
"""The prefixes that `envoy.upstreams` puts before the name of a target."""
_ZONE = re.compile(r"zone\.[^.]+\.(.+)\.(\w+)")
_GRPC_STATUS = re.compile(r"grpc\..+\.([1-9]\d?)")
_GRPC_SERVER_ERRORS = frozenset({"2", "4", "12", "13", "14", "15"})
"""UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS, as in OpenTelemetry."""
_GRPC_PERMISSION_DENIED = "7"
_NOT_FOR_CLIENTS = re.compile(r"cluster\.|http\.(?!ingress_upstream_)")
"""It excludes the listeners for health checks and metrics from the responses of a gateway."""
_CONNECTIONS = re.compile(r"cluster\.(.+)\.upstream_cx_(?:total|none_healthy)")


class CalledCluster(NamedTuple):
    """Where a cluster leads. `zones` has the failover targets by their IDs."""

    callee: Callee
    protocol: CallProtocol
    zones: Mapping[str, Callee]


class _Bucket(Struct):
    lower_bound: Annotated[float, Meta(ge=0, le=1e15)]
    count: Annotated[int, Meta(ge=0)]


class _Histogram(Struct):
    name: str
    totals: list[_Bucket]


class _Histograms(Struct):
    details: list[_Histogram] = []


class _Statistic(Struct):
    name: str = ""
    value: Annotated[int, Meta(ge=0)] = 0
    histograms: _Histograms | None = None


class _Document(Struct):
    stats: list[_Statistic]


async def fetch_statistics(secret: str) -> bytes:
    """Returns the JSON of the Envoy that has sent this secret. Raises `OSError`, `ValueError`.

    The caller sets the timeout.
    """
    reader, writer = await asyncio.open_unix_connection(sock=_connect(secret))
    try:
        response = await send_request(
            reader,
            writer,
            method="GET",
            target=_TARGET,
            headers={"Host": ["localhost"], SECRET_HEADER: [secret]},
            body=(),
            body_bytes_max=RESPONSE_BYTES_MAX,
            response_bytes_max=RESPONSE_BYTES_MAX,
        )
    finally:
        writer.transport.abort()
    if response.status != 200:
        raise ValueError(f"it responded with the status {response.status}")
    return response.body


def _connect(secret: str) -> socket.socket:
    """Connects to the abstract socket, which uvloop cannot do. A Unix socket needs no waiting."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.setblocking(False)
        sock.connect("\0" + socket_name(secret))
    except OSError:
        sock.close()
        raise
    return sock


def parse_statistics(
    body: bytes,
    called: Mapping[str, CalledCluster] | None,
    redirecting: Iterable[int] | None = None,
) -> list[ClusterSample]:
    """Returns the samples of the `called` clusters that have been used, or with None of all used ones.

    An API gateway has `redirecting` ports, and gets samples of its own responses. Raises `ValueError`.
    """
    try:
        statistics = msgspec.json.decode(body, type=_Document).stats
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"its statistics are invalid: {error}") from None
    # The connection to the agent always has this counter.
    if not any(row.name.endswith(".upstream_rq_total") for row in statistics):
        raise ValueError("it counts no calls: let envoy_stats_config_json keep cluster.*")
    if called is None:
        names = (match[1] for row in statistics if (match := _CONNECTIONS.fullmatch(row.name)))
        called = dict.fromkeys(names, CalledCluster(Callee(), "tcp", {}))
    samples = _Samples(called)
    for statistic in statistics:
        samples.add_number(statistic.name, statistic.value)
        for histogram in statistic.histograms.details if statistic.histograms else ():
            samples.add_histogram(histogram)
    local = () if redirecting is None else _local_replies(statistics, redirecting)
    return [*samples.by_key.values(), *local]


def _local_replies(
    statistics: list[_Statistic], redirecting: Iterable[int]
) -> Iterator[ClusterSample]:
    """Yields a sample for each kind of response that the proxy sends itself, summed over listeners."""
    own = {row.name: row.value for row in statistics if not _NOT_FOR_CLIENTS.match(row.name)}
    for (
        port
    ) in redirecting:  # Envoy never raises `rq_redirect`, and counts a direct response instead.
        prefix = f"http.ingress_upstream_{port}"
        own[f"{prefix}.rq_redirect"] = own.pop(f"{prefix}.rq_direct_response", 0)
    for name, reply in LOCAL_REPLIES.items():
        total = sum(value for key, value in own.items() if key.endswith(f".{reply.statistic}"))
        yield ClusterSample(
            f"local~{name}", Callee(local_reply=name), "http", counters={reply.counter: total}
        )


class _Samples:
    def __init__(self, called: Mapping[str, CalledCluster]) -> None:
        self._called = called
        self.by_key: dict[tuple[str, Callee | None], ClusterSample] = {}

    def add_number(self, full_name: str, value: int) -> None:
        if (found := self._locate(full_name)) is None:
            return
        sample, name = found
        status = _GRPC_STATUS.fullmatch(name)
        if name == _FORBIDDEN or (status and status[1] == _GRPC_PERMISSION_DENIED):
            sample.forbidden += value
        if status:
            is_server_error = status[1] in _GRPC_SERVER_ERRORS
            name = "grpc.server_errors" if is_server_error else "grpc.client_errors"
        if name == _OPEN:
            sample.open = value
        elif counter := _COUNTERS.get(name):
            sample.counters[counter] = sample.counters.get(counter, 0) + value

    def add_histogram(self, histogram: _Histogram) -> None:
        if (found := self._locate(histogram.name)) is None:
            return
        sample, name = found
        if name == _LATENCY:
            sample.latency_ms = {round(row.lower_bound): row.count for row in histogram.totals}

    def _locate(self, full_name: str) -> tuple[ClusterSample, str] | None:
        """Returns the sample to which a statistic belongs, and the rest of its name."""
        if len(full_name) > _NAME_CHARS_MAX:
            return None
        name = full_name.removeprefix("cluster.")
        prefix = _FAILOVER_PREFIX.match(name)
        start = prefix.end() if prefix else 0
        cluster = name
        while cluster and cluster[start:] not in self._called:
            cluster = cluster.rpartition(".")[0]
        if not cluster:
            return None
        callee, protocol, zones = self._called[cluster[start:]]
        rest = name[len(cluster) + 1 :]
        sample = ClusterSample(cluster, callee, protocol)
        sample.is_failover = bool(prefix and prefix["tcp_target"])
        if (zoned := _ZONE.fullmatch(rest)) and zoned[1] in zones:
            sample.zone = zones[zoned[1]]
            sample.is_failover = sample.zone != callee
            rest = zoned[2]
        return self.by_key.setdefault((cluster, sample.zone), sample), rest
