"""Sends the calls of a client's view channels, and leaves a server that is cut off from its leader."""

from proconsul.cluster.router import Router
from proconsul.cluster.server_backoff import ServerBackoff
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.catalog.subscriptions import UNSUPPORTED, ChannelEvents, ChannelRequest
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import NoServersError
from proconsul.reads.leader_route import LeaderRoute
from proconsul.rpc.admission import decode_response
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.routing.leaderless import is_cut_off, servers_to_skip
from proconsul.rpc.routing.outcome import may_repeat
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError


class ViewRoute:
    """The `ChannelRoute` of a client agent."""

    def __init__(
        self,
        datacenter: str,
        router: Router,
        pool: ConnectionPool,
        leader: LeaderRoute,
        backoff: ServerBackoff,
    ) -> None:
        self._datacenter = datacenter
        self._router = router
        self._pool = pool
        self._leader = leader
        self._backoff = backoff

    async def wait_for_server(self, deadline: float) -> None:
        """Returns once a server may be dialled, or at the `deadline`."""
        await self._backoff.wait_for_server(deadline)

    async def send[ResponseT](
        self, method: Method[ChannelRequest, ResponseT], request: ChannelRequest, deadline: float
    ) -> ResponseT:
        """Makes one attempt. Raises `ProconsulError`, also at the `deadline`."""
        is_local = request.datacenter == self._datacenter
        replica = self._router.read_replica()
        leader = self._leader.for_views if is_local and replica is None else None
        server = replica or leader or self._backoff.choose()
        if server is None:
            raise NoServersError
        if not server.has(Capability.VIEWS):
            raise remote_error(UNSUPPORTED)
        try:
            body = await self._pool.rpc(server.destination, method.name, encode(request), deadline)
        except ProconsulError as error:
            if leader is not None:
                self._leader.failed(leader)
            if replica is not None and may_repeat(method, error):
                self._router.read_failed(replica, error, is_local=is_local)
            if is_local and may_repeat(method, error):
                self._router.failed(server)
            raise
        response = await decode_response(method, body)
        # A server that does not know the channel says nothing about the leader.
        if is_local and isinstance(response, ChannelEvents) and response.is_open:
            self._leader.follow(response.leader)
            if replica is None and not response.known_leader and is_cut_off(body):
                await self._move_on(request.min_query_index)
        return response

    async def _move_on(self, poll: int) -> None:
        servers = self._router.servers(self._datacenter)
        destinations = [server.destination for server in servers]
        for server in servers[: await servers_to_skip(destinations, poll, self._pool.rpc)]:
            self._router.failed(server)
