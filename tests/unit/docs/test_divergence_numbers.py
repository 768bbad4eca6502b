"""Numbers in docs/reference/divergence.md are those of the code: tests of behaviour use smaller ones."""

import re
from pathlib import Path

import pytest

from tests.unit.docs.code_values import value_at

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/divergence.md"
KIB = 1024
MIB = 1024 * 1024
NUMBERS = [
    # words of the page; where in proconsul; value there
    ("is tried last for 60 s", "federation.transport.locator:FAILURE_MEMORY_S", 60),
    ("have a deadline (15 s", "rpc.routing.cross_dc:CALL_S", 15),
    ("do not respond to a probe within 2 s", "rpc.routing.outages:PROBE_S", 2),
    ("up to three servers", "rpc.routing.cross_dc:CROSS_DC_SERVERS_MAX", 3),
    ("after 0.5 s, doubling up to retry_interval", "cluster.retry_join:FIRST_RETRY_S", 0.5),
    ("after 0.1 s, doubling to 1 s", "agent.checks.runner:FIRST_RETRY_S", 0.1),
    ("after 0.1 s, doubling to 1 s", "agent.checks.runner:FIRST_RETRY_S_MAX", 1),
    ("its first minute of being critical", "agent.checks.runner:QUICK_RETRIES_S", 60),
    ("and then at least every 60 s", "agent.checks.runner:LATER_RETRY_S_MAX", 60),
    ("A command above 8 MB", "server.context:COMMAND_BYTES_MAX", 8 * MIB),
    ("is written 50 times", "telemetry.logs:LINES_MAX", 50),
    ("is written once in 30 s", "util.throttle:REPEAT_AFTER_S", 30),
    ("JSON bodies are at most 1 MiB", "interfaces.http.api:BODY_BYTES_MAX", MIB),
    ("From 64 KiB on they are decoded", "interfaces.http.api:UNPRIVILEGED_BYTES_MAX", 64 * KIB),
    ("Idle connections end after 300 s", "net.http.limits:HttpLimits().idle_timeout_s", 300),
    ("accepts two concurrently (429)", "net.http.limits:HttpLimits().spools_max", 2),
    ("have limits: 64 KiB", "domain.filters.grammar:EXPRESSION_CHARS_MAX", 64 * KIB),
    ("parentheses 32 deep", "domain.filters.grammar:DEPTH_MAX", 32),
    ("more than 10,000 splits", "domain.mesh.discovery_chain.compile:SPLITS_MAX", 10_000),
    ("between 50 and 60 % of their life", "mesh.ca.leaf:RENEW_FROM", 0.5),
    ("between 50 and 60 % of their life", "mesh.ca.leaf:RENEW_TO", 0.6),
    ("Headers are limited to 64 KiB", "net.http.limits:HttpLimits().header_bytes_max", 64 * KIB),
]


@pytest.mark.parametrize(("phrase", "where", "value"), NUMBERS)
def test_the_page_and_the_code_agree(phrase: str, where: str, value: float) -> None:
    text = re.sub(r"\s+", " ", re.sub(r"[*`]", "", PAGE.read_text()))
    assert phrase in text
    assert value_at(where) == value
