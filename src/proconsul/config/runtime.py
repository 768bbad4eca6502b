"""The configuration as the parts of a running agent get it."""

from collections.abc import Callable

from proconsul import CONSUL_VERSION
from proconsul.cluster.identity import Identity
from proconsul.settings.agent import AgentConfig


class RuntimeConfig(AgentConfig, frozen=True, kw_only=True):
    """All settings, and the values that change without a reload. A reload replaces the whole object."""

    identity: Identity
    """Read the primary datacenter here, because a promotion overrides the setting."""
    default_token: Callable[[], str] = lambda: ""
    """Returns the current token for requests without one."""
    replication_token: Callable[[], str] = lambda: ""
    dns_token: Callable[[], str] = lambda: ""

    @property
    def catalog_meta(self) -> dict[str, str]:
        """`node_meta` with the pairs that every agent adds."""
        return {"consul-network-segment": "", "consul-version": CONSUL_VERSION, **self.node_meta}
