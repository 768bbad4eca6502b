"""The lists of docs/reference/ports-files-limits.md are those of the code."""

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
    ("A key's value", "8 MiB", "rpc.table:LARGE_REQUEST_BYTES_MAX", 8 * MIB + 64 * KIB),
    ("Any other JSON body", "1 MiB", "interfaces.http.api:BODY_BYTES_MAX", MIB),
    ("A response", "64 MiB", "domain.base:_MESSAGE_BYTES_MAX", 64 * MIB),
    ("One encoded node", "2 MiB", "domain.catalog.bounds:ROW_BYTES_MAX", 2 * MIB),
    ("All services and checks", "256 MiB", "agent.capacity:BYTES_MAX", 256 * MIB),
    ("Service names", "256,", "domain.enrolment.grants:SERVICES_MAX", 256),
    ("Service names", "1,024", "domain.enrolment.token_claims:TOKENS_MAX", 1024),
    ("A filter", "64 KiB", "domain.filters.grammar:EXPRESSION_CHARS_MAX", 64 * KIB),
    ("A regular expression", "4,096", "domain.golang.regexp:SIZE_MAX", 4096),
    ("Trusted roots", "64.", "mesh.ca.rotation:ROOTS_MAX", 64),
    ("Headers", "64 KiB", "net.http.limits:HttpLimits().header_bytes_max", 64 * KIB),
    ("An idle HTTP", "300 s", "net.http.limits:HttpLimits().idle_timeout_s", 300),
    ("RPC connections", "20 times", "rpc.limits:GATEWAY_FACTOR", 20),
    ("Requests that wait", "4,096", "runtime.scheduler:WAITING_MAX", 4096),
    ("Requests that wait", "1,024", "runtime.scheduler:WAITING_OF_CLIENT_MAX", 1024),
    ("Writes of one client", "64,", "server.writes.writers:WRITES_MAX", 64),
    ("Blocking queries that a server", "16,384", "rpc.forward:FORWARDED_QUERIES_MAX", 16_384),
    ("A request to another", "15 s", "rpc.routing.cross_dc:CALL_S", 15),
    ("A request to another", "three servers", "rpc.routing.cross_dc:CROSS_DC_SERVERS_MAX", 3),
    ("DNS queries", "2,048", "net.dns_server:TASKS_MAX", 2048),
    ("DNS queries", "512", "net.dns_server:TASKS_PER_CLIENT_MAX", 512),
    ("DNS connections", "1,024", "net.dns_server:STREAMS_MAX", 1024),
    ("DNS connections", "256", "net.dns_server:STREAMS_PER_CLIENT_MAX", 256),
    ("Open files", "65,536", "runtime.open_files:AGENT_FILES", 65_536),
    ("Servers of one", "128", "gossip.core.serf.clusters:SERVERS_MAX", 128),
    ("Mesh gateways", "512", "server.catalog.endpoints:MESH_GATEWAYS_MAX", 512),
    ("Leaf certificates", "8,192", "mesh.ca.leaf:ENTRIES_MAX", 8192),
    ("One of Envoy's", "4 MiB", "mesh.envoy.resources:RESOURCE_BYTES_MAX", 4 * MIB),
    ("Imports from", "4,000", "domain.peering.resources:SERVICES_MAX", 4000),
    ("Imports from", "20,000", "domain.peering.resources:INSTANCES_MAX", 20_000),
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
    assert named - settings == set()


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
