"""`troubleshoot`: looks at one Envoy through its admin port, or at the ports of one host.

These commands need no agent. `mesh why` follows a whole call instead.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from proconsul.cli.command import API_FLAGS, command, out
from proconsul.cli.connection import settings_from
from proconsul.client import Client, ConnectionSettings
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, os_reason

CONNECT_S = 5.0
AGENT_PORTS = (8300, 8301, 8302, 8500, 8501, 8502, 8503, 8600)
_Finding = tuple[bool, str]
"""Whether a test passed, and what it found."""
_ENVOY_FLAGS = (
    string_flag(
        "envoy-admin-endpoint",
        "The address of Envoy's admin port, or unix://PATH.",
        "localhost:19000",
    ),
    *API_FLAGS,
)


def _admin(parsed: Parsed, path: str, **query: str) -> Any:
    _, is_socket, address = parsed["envoy-admin-endpoint"].rpartition("unix://")
    client = Client(ConnectionSettings(address, "unix" if is_socket else "http"))
    with error_prefix("Error querying Envoy's admin endpoint", CommandError, ValueError):
        return client.get(path, query)


def _find(tree: Any, key: str) -> Iterator[Any]:
    """Yields the values of a key at any depth, and the items of those that are lists."""
    if isinstance(tree, dict):
        if key in tree:
            yield from tree[key] if isinstance(tree[key], list) else [tree[key]]
        tree = list(tree.values())
    for item in tree if isinstance(tree, list) else ():
        yield from _find(item, key)


def _upstreams(dump: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the listeners of explicit upstreams by ID, and the chains of a transparent proxy by address."""
    by_id: dict[str, Any] = {}
    by_ip: dict[str, Any] = {}
    for state in _find(dump, "active_state"):
        listener = state["listener"]
        if selected := set(_find(listener.pop("filter_chain_matcher", None), "value")):
            # The other chains are retired, and may lead to clusters that no longer exist.
            chains = listener["filter_chains"]
            listener["filter_chains"] = [chain for chain in chains if chain["name"] in selected]
        name = listener["name"].removeprefix("prepared_query:").partition(":")[0]
        if name == "outbound_listener":
            for chain in listener.get("filter_chains", ()):
                if _clusters(dump, chain):  # the others refuse reserved networks
                    by_ip |= dict.fromkeys(_find(chain, "address_prefix"), chain)
        elif not name.startswith(("public_listener", "exposed_path")):
            by_id[name] = listener
    return by_id, by_ip


def _clusters(dump: Any, upstream: Any) -> set[str]:
    """Returns the clusters to which a listener or a filter chain leads, also by its routes."""
    names = set(_find(upstream, "route_config_name"))
    trees = [
        upstream,
        *(table for table in _find(dump, "route_config") if table.get("name") in names),
    ]
    return {*_find(trees, "cluster"), *(split["name"] for split in _find(trees, "clusters"))}


@command(*_ENVOY_FLAGS)
def list_upstreams(parsed: Parsed) -> None:
    """Lists the upstreams that an Envoy has, for `troubleshoot proxy`.

    $ proconsul troubleshoot upstreams -envoy-admin-endpoint=localhost:19000
    """
    dump = _admin(parsed, "/config_dump")
    by_id, by_ip = _upstreams(dump)
    out("\n".join([f"==> Upstreams (explicit upstreams only) ({len(by_id)})", *sorted(by_id)]))
    out(f"==> Upstream IPs (transparent proxy only) ({len(by_ip)})")
    for ip, chain in sorted(by_ip.items()):
        out(f"{ip}  {', '.join(sorted(_clusters(dump, chain)))}")


@command(
    string_flag("upstream-envoy-id", "The ID of an explicit upstream."),
    string_flag("upstream-ip", "The address of an upstream of a transparent proxy."),
    *_ENVOY_FLAGS,
)
def proxy(parsed: Parsed) -> int:
    """Checks that an Envoy has valid certificates, and a listener and healthy endpoints
    for one upstream. The exit status is 1 if something is wrong.

    $ proconsul troubleshoot proxy -upstream-envoy-id=db
    """
    if bool(parsed["upstream-envoy-id"]) == bool(parsed["upstream-ip"]):
        raise UsageError(
            "Give -upstream-envoy-id or -upstream-ip: `troubleshoot upstreams` lists them"
        )
    return _report([*_check_envoy(parsed), *_check_upstream(parsed)])


def _check_envoy(parsed: Parsed) -> Iterator[_Finding]:
    chains = list(_find(_admin(parsed, "/certs"), "cert_chain"))
    if ends := [datetime.fromisoformat(end) for end in _find(chains, "expiration_time")]:
        yield min(ends) > datetime.now(UTC), f"Certificates are valid until {min(ends)}"
    else:
        yield False, "Envoy has no certificate: see the log of its agent"
    rejected = sum(
        _find(_admin(parsed, "/stats", format="json", filter="update_rejected"), "value")
    )
    yield not rejected, f"Envoy has {rejected} rejected configurations"


def _check_upstream(parsed: Parsed) -> Iterator[_Finding]:
    dump = _admin(parsed, "/config_dump")
    name = parsed["upstream-envoy-id"] or parsed["upstream-ip"]
    by_id, by_ip = _upstreams(dump)
    if not (clusters := _clusters(dump, (by_id | by_ip).get(name))):
        yield False, f'No listener for upstream "{name}": check the registration and the intentions'
        return
    yield True, f'Listener for upstream "{name}" found'
    statuses = _admin(parsed, "/clusters", format="json").get("cluster_statuses", ())
    configs = {row["cluster"]["name"]: row for row in _find(dump, "dynamic_active_clusters")}
    for cluster in sorted(clusters):
        members = {cluster, *_find(configs.get(cluster), "clusters")}  # those of a failover
        hosts = _find([row for row in statuses if row["name"] in members], "health_status")
        healthy = sum(map(_is_healthy, hosts))
        yield healthy > 0, f'Cluster "{cluster}" has {healthy} healthy endpoints'


def _is_healthy(status: dict[str, Any]) -> bool:
    has_failed = any(value for key, value in status.items() if key.startswith("failed_"))
    return not has_failed and status.get("eds_health_status", "UNKNOWN") in {"HEALTHY", "UNKNOWN"}


@command(
    string_flag("host", "The name or address of the host. Default: that of CONSUL_HTTP_ADDR."),
    string_flag(
        "ports",
        "Ports, separated by commas. Default: those of an agent.",
        ",".join(map(str, AGENT_PORTS)),
    ),
)
def probe_ports(parsed: Parsed) -> int:
    """Shows which TCP ports of a host accept connections from here. The exit status is 1
    if one of those in -ports does not.

    $ proconsul troubleshoot ports -host=10.0.0.1 -ports=8300,8301
    """
    host = parsed["host"] or urlsplit(f"//{settings_from(parsed).address}").hostname or "localhost"
    ports = parsed["ports"].split(",")
    if not all(port.isdecimal() and 0 < int(port) < 1 << 16 for port in ports):
        raise UsageError("-ports must be port numbers, separated by commas")
    status = _report(check_ports(host, map(int, ports)))
    return status if "ports" in parsed.given else 0  # no agent has all the usual ports


def check_ports(host: str, ports: Iterable[int] = AGENT_PORTS) -> list[_Finding]:
    """Returns for each TCP port whether it accepts connections, and a message."""
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(partial(_check_port, host), ports))


def _check_port(host: str, port: int) -> _Finding:
    try:
        socket.create_connection((host, port), CONNECT_S).close()
    except OSError as error:
        return False, f"TCP: Port {port} on {host} is closed or unreachable: {os_reason(error)}"
    return True, f"TCP: Port {port} on {host} is open"


def _report(findings: Iterable[_Finding]) -> int:
    status = 0
    for has_passed, text in findings:
        out(f"{'ok' if has_passed else 'FAILED':8}{text}")
        status |= not has_passed
    return status
