"""The settings by which a sidecar listens differently from Consul's (docs/design/calls.md).

All are in free-form fields of the registration, so any server stores them.

A program that only calls has the metadata `outbound-only`. Consul's servers refuse a proxy without a port, so
its sidecar keeps one on the loopback. That closes every connection, and lets the usual check see that Envoy
runs. Consul ignores the metadata, so its DNS lists such an instance.
"""

import ipaddress
import re
from collections.abc import Mapping

from proconsul.util.address import Address

ALIASES = "local_bind_aliases"
"""A key in the `config` of an upstream. It lists further addresses for its calls, as `IP:PORT`."""
ALIASES_MAX = 8
OUTBOUND_ONLY = "outbound-only"
"""A key in the metadata of an instance and of its sidecar."""
HOST_NAMES = "local_names"
"""A key in the `config` of an upstream. It lists its names for the hosts file."""
NAMES_NETWORK = ipaddress.ip_network("127.128.0.0/10")
"""The addresses of these names."""
NAME_PORT = "name-port"
"""The key in an instance's metadata that declares the port of the service's host name."""


def is_outbound_only(meta: Mapping[str, str] | None) -> bool:
    """Returns True if the instance with this metadata makes calls, but accepts none."""
    return meta is not None and meta.get(OUTBOUND_ONLY) == "true"


def declared_port(meta: Mapping[str, str]) -> int:
    """Returns the port that an instance's metadata declares for the host name, or 0 unless it is valid."""
    text = meta.get(NAME_PORT, "")
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) < 1 << 16 else 0


def parse_alias(text: str) -> Address | None:
    """Parses `IP:PORT` or `[IP]:PORT`. Returns None for any other string."""
    host, _, port = text.rpartition(":")
    try:
        address = str(ipaddress.ip_address(host.strip("[]"))), int(port)
    except ValueError:
        return None
    return address if 0 < address[1] < 1 << 16 else None
