"""What the configuration of a proxy takes from its agent, besides the servers' results."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from proconsul.domain.catalog.types import ExposePath, NodeService


@dataclass(frozen=True, slots=True)
class ProxyEnvironment:
    """The agent of a proxy."""

    datacenter: str
    domains: tuple[str, ...]
    """The DNS domain and perhaps an alternative one, without dots at their ends."""
    address: str
    """The address that the agent advertises in its datacenter."""
    default_allows: bool
    """True if calls are allowed for which there is no intention."""
    exposed_checks: Callable[[NodeService], Sequence[ExposePath]]
    """Returns the paths by which the agent checks the service behind a sidecar."""
    wait_for_defaults: Callable[[str], Awaitable[None]] | None = None
    """Returns when the registration with this ID includes the settings of config entries."""

    @property
    def has_ipv6(self) -> bool:
        """True if sidecars use IPv6 in addition to IPv4 by default."""
        return ":" in self.address
