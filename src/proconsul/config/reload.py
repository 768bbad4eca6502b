"""Sorts changed settings: a reload (SIGHUP, /v1/agent/reload) applies some, and others need a restart."""

from __future__ import annotations

from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from proconsul.config.model import AgentConfig, Dns
from proconsul.util.section import Section

S = TypeVar("S", bound=Section)

_RELOADABLE = frozenset(
    {
        "acl.tokens",
        "check_definitions",
        "checks.discard_output",
        "enable_debug",
        "http.max_header_bytes",
        *(f"http.{name}_timeout_s" for name in ("read_header", "read", "write", "idle")),
        "limits.http_max_conns_per_client",
        "limits.request_limits",
        "limits.rpc_max_burst",
        "limits.rpc_max_conns_per_client",
        "limits.rpc_rate",
        "log.level",
        "node_meta",
        "primary_gateways",
        "raft.snapshot_interval_s",
        "raft.snapshot_threshold",
        "raft.trailing_logs",
        "service_definitions",
        "snapshot_agent",
        "tls",
        "tls_https",
        "tls_grpc",
        "ui_metrics",
        "watches",
        *(f"dns.{name}" for name in Dns.__struct_fields__ if name not in {"domain", "alt_domain"}),
    }
)
"""The fields of AgentConfig that `app.agent` applies during a reload: those that Consul reloads
(`reloadConfigInternal` in agent/agent.go), and `primary_gateways`."""


class Changes(NamedTuple):
    """The dotted paths of the changed fields in `AgentConfig`."""

    reloadable: list[str]
    needs_restart: list[str]


def reloadable(old: AgentConfig, new: AgentConfig) -> Changes:
    """Returns the differences between two configurations, sorted by whether a reload applies them."""
    changes = Changes([], [])
    for path in _differences(old, new, ""):
        parts = path.split(".")
        known = any(".".join(parts[:n]) in _RELOADABLE for n in range(1, len(parts) + 1))
        (changes.reloadable if known else changes.needs_restart).append(path)
    return changes


def with_reloaded(running: S, new: S, prefix: str = "") -> S:
    """Returns the configuration that is in effect after a reload. Other changes wait for a restart."""
    changes = {}
    for name in running.__struct_fields__:
        before, after = getattr(running, name), getattr(new, name)
        if prefix + name in _RELOADABLE:
            changes[name] = after
        elif isinstance(before, Section) and isinstance(after, Section):
            changes[name] = with_reloaded(before, after, f"{prefix}{name}.")
    return replace(running, **changes)


def _differences(old: Section, new: Section, prefix: str) -> list[str]:
    paths: list[str] = []
    for name in old.__struct_fields__:
        before, after = getattr(old, name), getattr(new, name)
        if before == after or name == "argv":
            continue
        if (prefix + name, after) == ("node_id", ""):  # the old ID was resolved at the start
            continue
        if isinstance(before, Section) and isinstance(after, Section):
            paths.extend(_differences(before, after, f"{prefix}{name}."))
        else:
            paths.append(prefix + name)
    return paths
