"""The flag `-timeout` of `services add` and `services publish`."""

from contextlib import suppress

from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import UsageError
from proconsul.util.goduration import parse_duration_ns

TIMEOUT_FLAG = string_flag(
    "timeout",
    "The time limit for a whole HTTP response, such as 30s, or none. By default there is no limit.",
)
_HOURS_MAX = 500
"""Proxies take milliseconds in 31 bits."""


def timeout_ms(parsed: Parsed) -> int | None:
    """Returns 0 for no limit, and None if the flag is not given. Raises `UsageError`."""
    if "timeout" not in parsed.given:
        return None
    with suppress(ValueError):
        timeout_ns = 0 if parsed["timeout"] == "none" else parse_duration_ns(parsed["timeout"])
        if not timeout_ns or 1 <= timeout_ns // 10**6 <= _HOURS_MAX * 3_600_000:
            return timeout_ns // 10**6
    raise UsageError(f"-timeout must be a duration from 1ms to {_HOURS_MAX}h, such as 30s, or none")
