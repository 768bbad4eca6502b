"""The four dependency cycles among the parts of a server."""

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from proconsul.rpc.forward import Forwarder
from proconsul.rpc.table import Method
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.subsystem import Subsystem
from proconsul.util.late import Late

if TYPE_CHECKING:
    from proconsul.app.server_parts.events import ServerEvents


class Cycles:
    """References from earlier parts to later ones. All are bound before the server starts."""

    def __init__(self) -> None:
        self.gossip = Late[ServerGossip]("gossip")
        """Gossip needs the context and the tunnel through the gateways, and both look up its members."""
        self.subsystems = Late[list[Subsystem]]("subsystems")
        """The leader runs their routines, and the status report reads their replicators."""
        self.forwarder = Late[Forwarder]("forwarder")
        """It dispatches to the endpoints, which make calls themselves."""
        self.events: Late[ServerEvents] = Late("events")
        """Raft and gossip notify the parts that are built on them."""

    def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Returns the response of the responsible server, which may be this one. Raises `ProconsulError`."""
        return self.forwarder.get().call(method, request, is_own=True)

    def call_as_client[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Makes a call without this server's privileges. In a branch, it cannot use servers' methods."""
        return self.forwarder.get().call(method, request)

    def call_datacenter[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], datacenter: str, request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Asks a server of that datacenter, even if the request names another one."""
        return self.forwarder.get().call_datacenter(method, datacenter, request)
