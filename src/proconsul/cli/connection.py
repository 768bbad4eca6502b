"""Turns the flags that all commands share into the settings of the client."""

from typing import Any

from proconsul.client.settings import ConnectionSettings, read_settings
from proconsul.config.goflags import Parsed

_FLAGS = (
    "token-file", "ca-file", "ca-path", "client-cert", "client-key", "tls-server-name",
    "datacenter", "stale", "namespace", "partition",
)  # fmt: skip


def settings_from(parsed: Parsed) -> ConnectionSettings:
    """Returns the settings. Flags override the environment. Raises `SettingsError`."""
    given: dict[str, Any] = {
        flag.replace("-", "_"): parsed.given[flag] for flag in _FLAGS if flag in parsed.given
    }
    if token := parsed.given.get("token"):
        given["token"] = token
    return read_settings(parsed.given.get("http-addr"), timeout_s=None, keep_alive=False, **given)
