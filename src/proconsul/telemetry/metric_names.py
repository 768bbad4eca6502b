"""The names under which metrics are shown and sent (`metrics_prefix`, `disable_hostname`, `prefix_filter`).

Within the program metrics have Consul's full names, such as `consul.raft.apply`. As in armon/go-metrics, the
names of gauges get the host's name after the prefix. Otherwise receivers like statsd would keep one value for
all agents.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from proconsul.util import defaults

_OWN_PREFIX = "consul."


class MetricNames(Struct, frozen=True):
    """The names under which others see one agent's metrics."""

    prefix: str = defaults.METRICS_PREFIX
    host: str = ""
    """The host's name in the names of gauges; "" omits it."""
    allows: Callable[[str], bool] = lambda _name: True
    """Returns True if a metric is shown to others. Its argument is the name with the prefix."""

    def of(self, name: str, *, is_gauge: bool = False) -> str | None:
        """Returns the name that others see, or None if the metric is filtered out."""
        parts = (self.prefix, self.host if is_gauge else "", name.removeprefix(_OWN_PREFIX))
        full = ".".join(part for part in parts if part)
        return full if self.allows(full) else None
