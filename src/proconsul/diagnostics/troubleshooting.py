"""Examines one Envoy through its admin interface, or the ports of one host. It needs no agent."""

import socket
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple

from proconsul.client import ApiCall, Client, ConnectionSettings
from proconsul.util.command_errors import CommandError, error_prefix, os_reason

CONNECT_S = 5.0
AGENT_PORTS = (8300, 8301, 8302, 8500, 8501, 8502, 8503, 8600)


class TroubleshootResult(NamedTuple):
    """Whether a test passed, and what it found."""

    has_passed: bool
    message: str


def check_ports(host: str, ports: Iterable[int] = AGENT_PORTS) -> list[TroubleshootResult]:
    """Returns for each TCP port whether it accepts connections, and a message."""
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(partial(_check_port, host), ports))


def _check_port(host: str, port: int) -> TroubleshootResult:
    try:
        socket.create_connection((host, port), CONNECT_S).close()
    except OSError as error:
        return TroubleshootResult(
            False, f"TCP: Port {port} on {host} is closed or unreachable: {os_reason(error)}"
        )
    return TroubleshootResult(True, f"TCP: Port {port} on {host} is open")


def find_upstreams(admin: str) -> tuple[list[str], dict[str, set[str]]]:
    """Returns the IDs of an Envoy's explicit upstreams, and the clusters of its transparent ones by address.

    `admin` is HOST:PORT or unix://PATH. Raises `CommandError`.
    """
    dump = _query(admin, "/config_dump")
    by_id, by_ip = _upstreams(dump)
    return list(by_id), {ip: _clusters(dump, chain) for ip, chain in by_ip.items()}


def check_proxy(admin: str, upstream: str) -> list[TroubleshootResult]:
    """Checks an Envoy's certificates, and one upstream by its ID or address. Raises `CommandError`."""
    return [*_check_envoy(admin), *_check_upstream(admin, upstream)]


def _check_envoy(admin: str) -> Iterator[TroubleshootResult]:
    chains = list(_find(_query(admin, "/certs"), "cert_chain"))
    if ends := [datetime.fromisoformat(end) for end in _find(chains, "expiration_time")]:
        yield TroubleshootResult(
            min(ends) > datetime.now(UTC), f"Certificates are valid until {min(ends)}"
        )
    else:
        yield TroubleshootResult(False, "Envoy has no certificate: see the log of its agent")
    rejected = sum(_find(_query(admin, "/stats", format="json", filter="update_rejected"), "value"))
    yield TroubleshootResult(not rejected, f"Envoy has {rejected} rejected configurations")


def _check_upstream(admin: str, name: str) -> Iterator[TroubleshootResult]:
    dump = _query(admin, "/config_dump")
    by_id, by_ip = _upstreams(dump)
    if not (clusters := _clusters(dump, (by_id | by_ip).get(name))):
        yield TroubleshootResult(
            False, f'No listener for upstream "{name}": check the registration and the intentions'
        )
        return
    yield TroubleshootResult(True, f'Listener for upstream "{name}" found')
    statuses = _query(admin, "/clusters", format="json").get("cluster_statuses", ())
    configs = {row["cluster"]["name"]: row for row in _find(dump, "dynamic_active_clusters")}
    for cluster in sorted(clusters):
        members = {cluster, *_find(configs.get(cluster), "clusters")}  # those of a failover
        hosts = _find([row for row in statuses if row["name"] in members], "health_status")
        healthy = sum(map(_is_healthy, hosts))
        yield TroubleshootResult(
            healthy > 0, f'Cluster "{cluster}" has {healthy} healthy endpoints'
        )


def _is_healthy(status: dict[str, Any]) -> bool:
    has_failed = any(value for key, value in status.items() if key.startswith("failed_"))
    return not has_failed and status.get("eds_health_status", "UNKNOWN") in {"HEALTHY", "UNKNOWN"}


def _query(admin: str, path: str, **query: str) -> Any:
    _, is_socket, address = admin.rpartition("unix://")
    client = Client(ConnectionSettings(address, "unix" if is_socket else "http"))
    with client, error_prefix("Error querying Envoy's admin endpoint", CommandError, ValueError):
        return client.execute(ApiCall[Any]("GET", path, query))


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
        elif not _is_inbound(name, listener):
            by_id[name] = listener
    return by_id, by_ip


def _is_inbound(name: str, listener: dict[str, Any]) -> bool:
    is_liveness = listener.get("stat_prefix") == "sidecar.liveness"
    return is_liveness or name.startswith(("public_listener", "exposed_path"))


def _clusters(dump: Any, upstream: Any) -> set[str]:
    """Returns the clusters to which a listener or a filter chain leads, also by its routes."""
    names = set(_find(upstream, "route_config_name"))
    trees = [
        upstream,
        *(table for table in _find(dump, "route_config") if table.get("name") in names),
    ]
    return {*_find(trees, "cluster"), *(split["name"] for split in _find(trees, "clusters"))}
