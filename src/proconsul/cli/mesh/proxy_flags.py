"""The flags that `connect envoy` and `connect proxy` share."""

import os

from proconsul.config.goflags import Flag, string_flag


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
