"""The plugin interface of discovery. A provider turns arguments into addresses."""

from collections.abc import Mapping
from typing import Protocol

from proconsul.util.errors import ProconsulError

ENTRY_POINTS = "proconsul.discovery"
"""The group of entry points for plugins. Each is a callable without arguments that returns a `Provider`."""


class DiscoveryError(ProconsulError):
    """A provider found no addresses. The text names the provider and never contains a secret."""


class Provider(Protocol):
    """Looks up addresses in one kind of environment."""

    @property
    def name(self) -> str:
        """The name after `provider=`."""
        ...

    async def addrs(self, args: Mapping[str, str]) -> list[str]:
        """Returns the addresses (`host` or `host:port`) that match `args`. Raises `DiscoveryError`."""
        ...
