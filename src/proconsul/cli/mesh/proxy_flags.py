"""The flags that `connect envoy` and `connect proxy` share."""

import os

from proconsul.config.goflags import Flag, string_flag
from proconsul.util.address import Address


def proxy_flags() -> tuple[Flag, Flag]:
    """Returns the flags that name a registered proxy. Their defaults are in the environment."""
    return (
        string_flag(
            "proxy-id",
            "The proxy's ID on the local agent. Also set by CONNECT_PROXY_ID.",
            os.environ.get("CONNECT_PROXY_ID", ""),
        ),
        string_flag(
            "sidecar-for",
            "The ID of a service on the local agent, for which exactly one proxy is registered."
            " Also set by CONNECT_SIDECAR_FOR.",
            os.environ.get("CONNECT_SIDECAR_FOR", ""),
        ),
    )


def parse_address(text: str) -> Address:
    """Parses `[host:]port`. The host may be empty. Raises ValueError."""
    host, _, port = text.rpartition(":")
    if not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f'"{text}" has to end with a port from 1 to 65535')
    return host.strip("[]"), int(port)
