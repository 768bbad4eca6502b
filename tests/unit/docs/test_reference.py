"""The lists of docs/reference/ports-files-limits.md are those of the code."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import asdict

from proconsul.config.schema import ROOT as SETTINGS
from proconsul.settings.network import Ports
from tests.unit.docs.code_values import value_at

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/reference/ports-files-limits.md").read_text(encoding="utf-8")
KIB = 1024
MIB = 1024 * 1024
LIMITS = [
    # beginning of a row; words in it; where in proconsul; value there
    ("Connections of one client", "20 times", "rpc.limits:GATEWAY_FACTOR", 20),
    ("A request", "1 MiB;", "rpc.table:REQUEST_BYTES_MAX", MIB),
    ("A request", "8 MiB", "rpc.table:LARGE_REQUEST_BYTES_MAX", 8 * MIB + 64 * KIB),
    ("A request", "60 s", "rpc.yamux.progress:STALL_S", 60),
    ("Writes of one client", "64,", "server.writes.writers:WRITES_MAX", 64),
    ("Writes of one client", "4 transactions", "server.writes.writers:LONG_WRITES_MAX", 4),
    ("A response", "64 MiB", "domain.base:_MESSAGE_BYTES_MAX", 64 * MIB),
    ("Unfinished messages of one", "96 MiB", "rpc.server.listener:BUDGET.unfinished", 96 * MIB),
    ("Requests of one connection that", "96 MiB", "rpc.server.listener:BUDGET.busy", 96 * MIB),
    ("Unfinished messages of all", "256 MiB", "net.stream:UNFINISHED_BYTES_MAX", 256 * MIB),
    ("The header of a request", "1 KiB", "wire.netrpc:REQUEST_HEADER_BYTES_MAX", KIB),
    ("Time to read a response", "60 s", "rpc.yamux.progress:STALL_S", 60),
    ("Progress of", "8 kB", "rpc.yamux.progress:CONNECTION_BYTES_PER_S_MIN", 8000),
    ("Progress of", "1 kB", "rpc.yamux.progress:STREAM_BYTES_PER_S_MIN", 1000),
    ("Unread responses of all", "256 MiB", "rpc.limits:UNSENT_BYTES_MAX", 256 * MIB),
    ("Streams of one client", "200", "rpc.server.listener:STREAMS_PER_CONNECTION", 200),
    ("One request of Raft", "16 MiB", "wire.raft:ENTRY_BYTES_MAX", 16 * MIB),
    ("One request of Raft", "1,024", "wire.raft:ENTRIES_MAX", 1024),
    ("Messages in one datagram", "255", "wire.memberlist_packet:MESSAGES_MAX", 255),
    ("A received event", "10 KiB", "gossip.core.serf.config:RECEIVED_BYTES_MAX", 10 * KIB),
    ("Recent events", "4 MiB", "gossip.core.serf.lamport:RING_BYTES_MAX", 4 * MIB),
    ("Events and queries that", "8 MiB", "gossip.relay:WAITING_BYTES_MAX", 8 * MIB),
    ("Events and queries that", "1,024", "agent.events:WAITING_MAX", 1024),
    ("An idle connection", "2 minutes", "rpc.client.pool:IDLE_S", 120),
    ("Any other JSON body", "1 MiB", "interfaces.http.api:BODY_BYTES_MAX", MIB),
    ("Any other JSON body", "524,288", "util.nesting:VALUES_MAX", 524_288),
    ("A key or value of metadata", "65,536", "domain.catalog.validate:_QUOTED_CHARS_MAX", 65_536),
    ("A message in the log", "8,192", "telemetry.logs:LINE_CHARS_MAX", 8192),
    ("A message in the log", "4,096", "interfaces.http.request_log:REASON_CHARS_MAX", 4096),
    ("Parameters of a query", "10,000", "interfaces.http.query:PARAMETERS_MAX", 10_000),
    ("Headers", "64 KiB", "net.http.limits:HttpLimits().header_bytes_max", 64 * KIB),
    ("An idle connection", "300 s", "net.http.limits:HttpLimits().idle_timeout_s", 300),
    ("A client that does not", "60 s", "net.http.limits:HttpLimits().write_timeout_s", 60),
    (
        "Requests that are sent",
        "64 K",
        "net.http.limits:HttpLimits().read_ahead_bytes_max",
        64 * KIB,
    ),
    (
        "Bodies of requests",
        "128 M",
        "net.http.limits:HttpLimits().received_bytes_max",
        128 * MIB,
    ),
    (
        "Responses that clients",
        "256 M",
        "net.http.limits:HttpLimits().unsent_bytes_max",
        256 * MIB,
    ),
    ("Responses that are kept", "48 MiB", "interfaces.http.response_cache:BYTES_MAX", 48 * MIB),
    ("Questions that wait", "2,048", "net.dns_server:TASKS_MAX", 2048),
    ("TCP connections", "1,024", "net.dns_server:STREAMS_MAX", 1024),
    ("TCP connections", "256", "net.dns_server:STREAMS_PER_CLIENT_MAX", 256),
    ("First question", "2 s", "net.dns_server:FIRST_S", 2),
    ("First question", "8 s", "net.dns_server:IDLE_S", 8),
    ("First question", "128", "net.dns_server:STREAM_QUERIES_MAX", 128),
    ("Requests that wait", "4,096", "runtime.scheduler:WAITING_MAX", 4096),
    ("Requests that wait", "1,024", "runtime.scheduler:WAITING_OF_CLIENT_MAX", 1024),
    ("Calls to one server", "3,072", "rpc.client.pool:CALLS_MAX", 3072),
    ("Blocking queries that a server", "16,384", "rpc.forward:FORWARDED_QUERIES_MAX", 16_384),
    ("Snapshot requests", "8,", "rpc.snapshot_stream:PENDING_MAX", 8),
    ("Snapshot requests", "2 of", "rpc.snapshot_stream:PENDING_OF_CLIENT_MAX", 2),
    ("Reads and writes in a second. Ten", "Ten", "rpc.limits:BURST_S", 10),
    ("One encoded node", "2 MiB", "domain.catalog.bounds:ROW_BYTES_MAX", 2 * MIB),
    ("A regular expression", "4,096", "domain.golang.regexp:SIZE_MAX", 4096),
    ("A regular expression", "192 KiB", "domain.golang.regexp:MEMORY_BYTES_MAX", 192 * KIB),
    ("A call", "15 s", "rpc.routing.cross_dc:CALL_S", 15),
    ("A call", "three servers", "rpc.routing.cross_dc:CROSS_DC_SERVERS_MAX", 3),
    ("Connecting through", "0.5 s", "federation.transport.dialer:HEAD_START_S", 0.5),
    ("Connecting through", "5 s for", "federation.transport.dialer:ATTEMPT_S_MAX", 5),
    ("Connecting through", "10 s", "federation.transport.packet_peer:DIAL_S", 10),
    ("A gateway that failed", "60 s", "federation.transport.locator:FAILURE_MEMORY_S", 60),
    ("Joining again", "5 s", "runtime.backoff:RETRY_S_MAX", 5),
    ("A gossip packet", "64 KiB", "wire.memberlist_packet:PACKET_BYTES_MAX", 64 * 1024),
    ("Connections to a gRPC", "10 s", "rpc.grpc.ports:HANDSHAKE_S", 10),
    ("Connections to a gRPC", "60 s", "rpc.grpc.public:IDLE_S", 60),
    ("Resources in one response", "4 MiB", "mesh.xds.type_state:RESPONSE_BYTES_MAX", 4 * MIB),
    ("Rules of intentions", "4 MiB", "mesh.envoy.resources:RESOURCE_BYTES_MAX", 4 * MIB),
    ("Errors that are", "4,096", "domain.mesh.config_entries.entry:META_ERROR_CHARS_MAX", 4096),
    (
        "Denials in",
        "65,536",
        "domain.mesh.config_entries.service_intentions:REPEATED_DENIAL_CHARS_MAX",
        65_536,
    ),
    ("A service, namespace", "4,096", "domain.catalog.bounds:MESH_NAME_CHARS_MAX", 4096),
    ("Trusted roots", "64,", "mesh.ca.rotation:ROOTS_MAX", 64),
    ("Trusted roots", "512 KiB", "mesh.ca.rotation:ROOTS_CHARS_MAX", 512 * KIB),
    ("Settings of the mesh's CA", "192 KiB", "domain.mesh.ca.config:SETTINGS_CHARS_MAX", 192 * KIB),
    ("Settings of the mesh's CA", "8,192", "domain.mesh.ca.config:KEY_BITS_MAX", 8192),
    ("Leaf certificates", "8,192", "mesh.ca.leaf:ENTRIES_MAX", 8192),
    ("Open files", "65,536", "runtime.open_files:AGENT_FILES", 65_536),
    ("Responses on streams", "64 MiB", "gossip.pump:UNREAD_BYTES_MAX", 64 * MIB),
    ("A gossip packet", "128", "federation.transport.packet_peer:QUEUE_PACKETS", 128),
    (
        "First dials for gossip",
        "32",
        "federation.transport.wan_transport:DIALS_OF_DATACENTER_MAX",
        32,
    ),
    ("First dials for gossip", "256", "federation.transport.wan_transport:DIALS_MAX", 256),
    ("An idle connection for gossip", "8 minutes", "federation.transport.packet_peer:IDLE_S", 480),
]


def _names(section: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for name, kind in section.items():
        yield prefix + name
        if isinstance(kind, Mapping):
            yield from _names(kind, f"{prefix}{name}.")


def test_settings_that_are_named_exist() -> None:
    settings = set(_names(SETTINGS))
    sections = "|".join(name for name, kind in SETTINGS.items() if isinstance(kind, dict))
    named = set(re.findall(rf"`((?:{sections})\.[\w.]+)", PAGE))
    assert len(named) > 20
    assert named - settings == {"connect.ca"}  # a subsystem of the log


def test_ports_are_the_defaults() -> None:
    defaults = asdict(Ports())
    rows = re.findall(r"(?m)^\| (\d+) TCP.*`ports\.(\w+)` \|$", PAGE)
    assert len(rows) == 8
    assert {name for port, name in rows if defaults[name] not in {int(port), -1}} == set()


@pytest.mark.parametrize(("row", "phrase", "where", "value"), LIMITS)
def test_limits_are_those_of_the_code(row: str, phrase: str, where: str, value: float) -> None:
    rows = re.findall(rf"(?m)^\| {re.escape(row)}.*$", PAGE.partition("\n## Limits\n")[2])
    assert any(phrase in found for found in rows)
    assert value_at(where) == value
