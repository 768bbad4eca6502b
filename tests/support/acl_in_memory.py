"""The ACLs of one server, on a state in memory."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from proconsul.rpc.table import Method
from proconsul.server.acl.source import resolver
from proconsul.server.acl.system import AclSystem
from proconsul.settings.acl import AclSettings
from tests.support.endpoint_support import ServerInMemory

NOW_NS = 1_700_000_000_000_000_000


class AclInMemory:
    """An `AclSystem` in `datacenter`; the primary is dc1. `settings` are those of `AclSettings`."""

    def __init__(
        self,
        datacenter: str = "dc1",
        data_dir: Path | None = None,
        unix_ns: Callable[[], int] | None = None,
        **settings: Any,
    ) -> None:
        self.now_ns = NOW_NS
        self.replication_token = "replication"
        self.forgotten: list[str] = []
        """Secrets and ids of rows by which nobody may be authorized any more."""
        self.elsewhere: list[tuple[str, str]] = []
        """Calls to other datacenters."""
        defaults = {"enabled": True, "default_policy": "deny", "enable_token_replication": True}
        self.server = ServerInMemory(
            datacenter,
            acl=AclSettings(**defaults | settings),
            data_dir=str(data_dir or ""),
            replication_token=lambda: self.replication_token,
        )
        self.server.unix_ns = unix_ns or (lambda: self.now_ns)
        self.server.call_datacenter = self._call_datacenter
        self.system = AclSystem(self.server, resolver(self.server))
        self.system.resolver.forget = lambda _noun, row_id: self.forgotten.append(row_id)  # type: ignore[method-assign]

    async def _call_datacenter(self, method: Method, datacenter: str, _request: Any) -> str:
        self.elsewhere.append((method, datacenter))
        return "remote"
