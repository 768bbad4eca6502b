"""The names under which metrics are shown and sent (`metrics_prefix`, `disable_hostname`, `prefix_filter`).

Within the program metrics have Consul's full names, such as `consul.raft.apply`. As in armon/go-metrics, the
names of gauges get the host's name after the prefix. Otherwise receivers like statsd would keep one value for
all agents.
"""

from collections.abc import Callable

from msgspec import Struct

from proconsul.settings.telemetry import Telemetry

_OWN_PREFIX = "consul."
_ALIASES = {
    **{start: _OWN_PREFIX + start for start in ("cache.", "members.", "state.", "intention.")},
    "leader.replication.acl.token.": "leader.replication.acl-tokens.",
    "leader.replication.acl.policy.": "leader.replication.acl-policies.",
    "leader.replication.acl.role.": "leader.replication.acl-roles.",
    "leader.replication.config-entry.": "leader.replication.config-entries.",
    "federation.replication.": "leader.replication.federation-state.",
}
"""A metric whose name begins with a key also appears under the value, which Consul's dashboards expect."""
_ALIASED = tuple(_ALIASES)


class MetricNames(Struct, frozen=True):
    """The names under which others see one agent's metrics."""

    prefix: str = Telemetry().metrics_prefix
    host: str = ""
    """The host's name in the names of gauges; "" omits it."""
    allows: Callable[[str], bool] = lambda _name: True
    """Returns True if a metric is shown to others. Its argument is the name with the prefix."""

    def of(self, name: str, *, is_gauge: bool = False) -> list[str]:
        """Returns the names that others see: usually one, and none if the metric is filtered out."""
        own = name.removeprefix(_OWN_PREFIX)
        start = self.prefix and f"{self.prefix}."
        if is_gauge and self.host:
            start += f"{self.host}."
        names = [start + own]
        if own.startswith(_ALIASED):
            names += [
                start + new + own[len(old) :]
                for old, new in _ALIASES.items()
                if own.startswith(old)
            ]
        return list(filter(self.allows, names))
