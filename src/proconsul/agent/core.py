"""What an agent needs of its core.

A core makes the agent a member of the cluster and answers its calls. There are two: `server_core.ServerCore`
has a server in this process, and `client.ClientCore` asks the servers of the datacenter. Everything else in
an agent works with either of them and does not ask which one it has.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Protocol

from proconsul.acl.resolver import TokenResolver
from proconsul.agent.call_limit import CallLimit
from proconsul.agent.certificates import Use
from proconsul.cluster.router import Router
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.operator.types import SnapshotRequest, SnapshotResponse
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.net.tls_config import TlsContexts
from proconsul.reads.views.health import HealthViews
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.etag import ConditionalReader
from proconsul.rpc.snapshot_stream import SnapshotBody
from proconsul.rpc.table import Method
from proconsul.settings.agent import AgentConfig
lazy from proconsul.federation.status.status_report import FederationStatus
lazy from proconsul.federation.transport.gateway_federation import Federation


class AgentCore(Protocol):
    """A server, or a client of servers."""

    tls: TlsContexts | None
    """For connections between agents; None if they are not encrypted."""
    router: Router
    pool: ConnectionPool
    """For requests to one particular server."""
    acl: TokenResolver
    limit: CallLimit
    """Counts the calls that HTTP and DNS clients cause (`limits.rpc_rate`)."""
    views: HealthViews | None
    """None on servers, and without `use_streaming_backend`."""
    reader: ConditionalReader
    """Makes and revalidates the reads whose HTTP responses are stored."""
    lan: GossipPool
    wan: GossipPool | None
    """None on clients, and on servers of a single datacenter."""
    federation: "Federation | None"  # noqa: UP037 - the import stays lazy
    """The route through mesh gateways; None on clients, and where servers reach each other directly."""
    on_lan_event: Callable[[PoolEvent], None]
    """Is called with every event of the LAN pool, after the core has seen it."""

    async def start(self) -> None:
        """Bind all ports and become a member. Raises `ProconsulError`, `OSError`."""
        ...

    async def leave(self) -> None:
        """Leave the cluster in order. Raises `ProconsulError`, `TimeoutError`."""
        ...

    async def aclose(self) -> None:
        """Stop everything immediately. Idempotent."""
        ...

    async def call[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """A call that the agent makes for itself. Raises `ProconsulError`."""
        ...

    async def rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """A call that an HTTP or DNS client causes. It is subject to all limits."""
        ...

    def try_rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT | None:
        """The response of `rpc` if it is known here without waiting, else None.

        None is always allowed. This saves hot reads a task.
        """
        ...

    def counts_calls(self) -> bool:
        """Returns True if limits are set, against which each request has to be counted."""
        ...

    def contact_if_unchanged(self, dependencies: Dependencies) -> tuple[bool, int] | None:
        """None unless `try_rpc` would give the response with these dependencies again while its watch is
        current.

        Otherwise whether a leader is known, and the nanoseconds since its last message. Only these may have
        changed.
        """
        ...

    def state_version(self) -> int | None:
        """Changes whenever a response of `try_rpc` may change; None on a client, where each view has one."""
        ...

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Saves or restores the state of all servers.

        The caller must read the returned bytes to the end, or close them.
        """
        ...

    def reconfigure(self, config: AgentConfig) -> None:
        """Applies those of the settings that a reload may change."""
        ...

    def is_alone(self) -> bool:
        """Whether this is a server that needs no other one for its quorum."""
        ...

    def is_ready(self) -> bool:
        """Whether calls can be answered: a client knows a server, and a server's state has its own node."""
        ...

    def certificates(self) -> Sequence[Use]:
        """The certificates that the core uses."""
        ...

    async def federation_status(self, token: str, authorizer: Authorizer, /) -> FederationStatus:
        """The state of the federation, for `federation status`. A client asks one of its servers."""
        ...

    def share_status(self, report: Callable[[str], Awaitable[FederationStatus]], /) -> None:
        """Lets a server answer its clients with the agent's report for a token."""
        ...

    def stats(self) -> dict[str, dict[str, str]]:
        """The core's part of `consul info`."""
        ...
