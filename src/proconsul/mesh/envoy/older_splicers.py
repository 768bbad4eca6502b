"""Keeps the plan of a running splicer of release 0.3.0 as it is when its agent is upgraded (ADR 79).

A splicer restarts each tunnel whose row in the plan changes, and refuses new calls meanwhile. In release
0.3.0, rows ended with an address for Envoy's own reverse tunnels. So they still do, although that address
leads nowhere. Later splicers ignore these fields.

Remove in 0.5.0.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.tunnels import loopback_hosts

_PORT = 8309


def site_suffixes(
    own: Bind, names: Mapping[str, Iterable[str]], *, is_blank: bool
) -> dict[str, tuple[str, int]]:
    """Returns the end of each `SiteGateway` by its tunnel ID. `names` has the IDs by datacenter."""
    hosts = loopback_hosts(own.listener, names)
    return {name: ("", 0) if is_blank else (host, _PORT) for name, host in hosts.items()}


def relay_suffixes(directory: str, relay: str, labels: Iterable[str]) -> dict[str, tuple[str]]:
    """Returns the end of each `RelayGateway` by its label."""
    return {label: (host,) for label, host in loopback_hosts(directory, {relay: labels}).items()}
