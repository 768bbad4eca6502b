"""Numbers in docs/divergence.md are those of the code: tests of behaviour use smaller ones."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from code_values import value_at

PAGE = Path(__file__).resolve().parents[3] / "docs/divergence.md"
KIB, MIB = 1024, 1024 * 1024
NUMBERS = [
    # words of the page; where in proconsul; value there
    ("is tried last for 60 s", "federation.locator:FAILURE_MEMORY_S", 60),
    ("with a head start of 0.5 s", "federation.dialer:HEAD_START_S", 0.5),
    ("after three failed replications", "federation.locator:REPLICATION_FAILURES_BEFORE_BYPASS", 3),
    ("retried within 5 s", "cluster.rate:RETRY_S_MAX", 5),
    ("logged once in 30 s", "util.throttle:REPEAT_AFTER_S", 30),
    ("have a deadline (15 s", "rpc.cross_dc:CALL_S", 15),
    ("do not respond to a probe within 2 s", "rpc.outages:PROBE_S", 2),
    ("up to three servers", "rpc.cross_dc:CROSS_DC_SERVERS_MAX", 3),
    ("after 0.5 s, doubling up to retry_interval", "cluster.retry_join:FIRST_RETRY_S", 0.5),
    ("after 0.1 s, doubling to 1 s", "agent.checks.runner:FIRST_RETRY_S", 0.1),
    ("after 0.1 s, doubling to 1 s", "agent.checks.runner:FIRST_RETRY_S_MAX", 1),
    ("its first minute of failing", "agent.checks.runner:QUICK_RETRIES_S", 60),
    ("for at most 0.5 s", "agent.agent:FIRST_PROBES_S", 0.5),
    ("A command above 8 MB", "server.context:COMMAND_BYTES_MAX", 8 * MIB),
    ("96 MiB of unfinished messages", "rpc.listener:BUDGET.unfinished", 96 * MIB),
    ("requests of more than 96 MiB", "rpc.listener:BUDGET.busy", 96 * MIB),
    ("Beyond 1 GiB", "runtime.budget:REQUESTS_BYTES_MAX", 1024 * MIB),
    ("hold more than 128 MiB", "rpc.admission:WAITING_BYTES_MAX", 128 * MIB),
    ("A request by RPC has at most 1 MiB", "rpc.table:REQUEST_BYTES_MAX", MIB),
    (
        "one with many rows 8 MiB",
        "rpc.table:LARGE_REQUEST_BYTES_MAX",
        8 * MIB + 64 * KIB,
    ),
    ("has 60 s to arrive", "rpc.server_session:MESSAGE_S", 60),
    ("expand to 524,288 values", "util.nesting:VALUES_MAX", 524_288),
    ("take at most 256 MiB", "net.stream:UNFINISHED_BYTES_MAX", 256 * MIB),
    (
        "10,000 new members in a burst",
        "gossip.core.memberlist.membership:UNKNOWN_NODES_MAX",
        10_000,
    ),
    ("and 100 a second", "gossip.core.memberlist.membership:UNKNOWN_NODES_PER_S", 100),
    ("chunks of 8 KiB", "wire.memberlist_stream:_CHUNK_BYTES", 8 * KIB),
    ("Those above 1 MiB may not", "wire.memberlist_stream:_SMALL_BYTES", MIB),
    ("more than 32 times", "wire.memberlist_stream:_RATIO_MAX", 32),
    ("expands to 16 KiB", "wire.memberlist_packet:PLAIN_PACKET_BYTES_MAX", 16 * KIB),
    ("is written 50 times", "telemetry.logs:LINES_MAX", 50),
    ("is written once in 30 s", "telemetry.logs:REPEAT_S", 30),
    ("cut at 8,192 characters", "telemetry.logs:LINE_CHARS_MAX", 8192),
    ("waits for 10 s before it removes", "server.operator.autopilot:ROUND_S", 10),
    ("At most ten log lines in ten seconds", "util.throttle:LINES", 10),
    ("At most ten log lines in ten seconds", "util.throttle:PERIOD_S", 10),
    ("JSON bodies are at most 1 MiB", "interfaces.http.api:BODY_BYTES_MAX", MIB),
    ("From 64 KiB on they are decoded", "interfaces.http.api:UNPRIVILEGED_BYTES_MAX", 64 * KIB),
    ("16,384 characters in the catalog", "domain.bounds:NAME_CHARS_MAX", 16_384),
    ("32 MiB in the catalog", "domain.bounds:REPEATED_BYTES_MAX", 32 * MIB),
    (
        "Headers are limited to 64 KiB",
        "net.http.limits:HttpLimits().header_bytes_max",
        64 * KIB,
    ),
    ("Idle connections end after 300 s", "net.http.limits:HttpLimits().idle_timeout_s", 300),
    ("cancelled within 5 s", "net.http.limits:HttpLimits().half_close_grace_s", 5),
    ("accepts two concurrently (429)", "net.http.limits:HttpLimits().spools_max", 2),
    ("256 KiB a minute", "net.http.spool:WRITE_BYTES", 256 * KIB),
    ("256 KiB a minute", "net.http.limits:HttpLimits().body_timeout_s", 60),
    ("10,000 parameters at most", "interfaces.http.query:PARAMETERS_MAX", 10_000),
    ("more than eight tokens", "interfaces.http.request_log:SECRETS_MAX", 8),
    ("The agent's cache holds 10,000 entries", "agent.cache_entries:ENTRIES_MAX", 10_000),
    ("have limits: 64 KiB", "domain.filters.grammar:EXPRESSION_CHARS_MAX", 64 * KIB),
    ("parentheses 32 deep", "domain.filters.grammar:DEPTH_MAX", 32),
    ("more than 100,000 splits", "domain.discovery_chain.compile:MERGED_SPLITS_MAX", 100_000),
    ("more than 10,000 splits", "domain.discovery_chain.compile:SPLITS_MAX", 10_000),
    ("asks up to ten times a second", "server.acl.replication:RATE_LIMITS.rounds_per_s", 10),
    ("and retries after 5 s at most", "cluster.rate:RETRY_S_MAX", 5),
    ("the secondary asks again within 5 s", "cluster.rate:RETRY_S_MAX", 5),
    ("Rules are at most 1 MiB", "wire.hcl:TEXT_CHARS_MAX", MIB),
    ("and 32 levels deep", "wire.hcl:DEPTH_MAX", 32),
    ("is reported every 0.1 s at most", "agent.remote_exec:WAIT_S_MIN", 0.1),
    ("between 50 and 60 % of their life", "agent.mesh.leaf:RENEW_FROM", 0.5),
    ("between 50 and 60 % of their life", "agent.mesh.leaf:RENEW_TO", 0.6),
    ("Clients retry after 1 to 60 s", "agent.mesh.auto_encrypt:RETRY_S_MIN", 1),
    ("Clients retry after 1 to 60 s", "agent.mesh.auto_encrypt:RETRY_S_MAX", 60),
    ("for 10 minutes after the last request", "agent.mesh.leaf:IDLE_S", 600),
    ("connect timeouts are 2 s to remote gateways", "envoy.clusters:REMOTE_CONNECT_TIMEOUT_S", 2),
    ("and 1 s to servers", "envoy.clusters:SERVER_CONNECT_TIMEOUT_S", 1),
    ("unacknowledged data ends a connection after 10 s", "envoy.clusters:USER_TIMEOUT_MS", 10_000),
]


@pytest.mark.parametrize(("words", "where", "value"), NUMBERS)
def test_the_page_and_the_code_agree(words: str, where: str, value: float) -> None:
    text = re.sub(r"\s+", " ", re.sub(r"[*`]", "", PAGE.read_text()))
    assert words in text
    assert value_at(where) == value
