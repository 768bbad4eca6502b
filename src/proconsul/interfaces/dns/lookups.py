"""The RPCs behind answers. They are answered synchronously if possible, and never staler than allowed."""

import asyncio
from typing import Any

import msgspec
from msgspec.structs import replace

from proconsul.agent.agent import Agent
from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import NoPathToDatacenterError, QueryNotFoundError
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.domain.queries.types import (
    IndexedPreparedQueries,
    PreparedQueryExecuteRequest,
    PreparedQueryExecuteResponse,
)
from proconsul.interfaces.dns.addresses import is_healthy
from proconsul.interfaces.dns.questions import (
    NodeLookup,
    QueryLookup,
    ServiceQuestion,
    VirtualLookup,
)
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.reads.agent_cache.types import (
    HEALTH_SERVICES,
    NODE_SERVICES,
    PREPARED_QUERY,
    CacheType,
)
from proconsul.reads.views.health import ViewResponse
from proconsul.rpc import methods
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.errors import ProconsulError
from proconsul.wire import dns

STALE_NS = 5_000_000_000
"""Answers that are older than this are counted in a metric."""
ALIASES_PER_BATCH = 4
"""A question lets other clients go first after this many aliases."""


class MustWait(Exception):
    """The answer is not available synchronously. The question has to be repeated in a task."""


class Calls:
    """Makes RPCs that another server answers. It combines equal ones if answers may be stale."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self._in_flight: dict[tuple[Method, bytes], asyncio.Future[Any]] = {}

    async def call[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT
    ) -> ResponseT:
        """Makes the RPC, or waits for an equal one. Raises `ProconsulError`, `TimeoutError`."""
        if not request.allow_stale:
            return await self.agent.rpc(method, request)
        key = method, msgspec.msgpack.encode(request)
        other: asyncio.Future[ResponseT] | None = self._in_flight.get(key)
        if other is not None:
            await asyncio.wait([other])
            if not other.cancelled():
                return other.result()
        mine = self._in_flight[key] = asyncio.get_running_loop().create_future()
        try:
            answer = await self.agent.rpc(method, request)
        except (ProconsulError, TimeoutError) as error:
            mine.set_exception(error)
            mine.exception()  # marks the error as seen, as there may be no other caller
            raise
        else:
            mine.set_result(answer)
            return answer
        finally:
            mine.cancel()  # has no effect if the future is done
            if self._in_flight.get(key) is mine:
                del self._in_flight[key]


class Lookups:
    """RPCs for one question. With `now` they raise `MustWait` instead of waiting."""

    __slots__ = (
        "_agent",
        "_aliases",
        "_calls",
        "_settings",
        "dependencies",
        "is_own",
        "now",
        "searched",
        "token",
    )

    def __init__(self, calls: Calls, settings: DnsSettings, token: str, *, now: bool) -> None:
        self._calls = calls
        self._agent = calls.agent
        self._settings = settings
        self.token = token
        self.now = now
        self.is_own = True
        """True if all results come from the state that `AgentCore.state_version` describes, or from views."""
        self.dependencies: list[Dependencies] = []
        """Those of the results from views."""
        self._aliases = 0
        self.searched: set[str] = set()
        """The other datacenters that have responded during a failover."""

    async def before_alias(self) -> None:
        """Lets other clients go first if the question has followed several aliases already."""
        self._aliases += 1
        if self._aliases % ALIASES_PER_BATCH == 0:
            if self.now:
                raise MustWait
            await checkpoint()

    async def service(
        self, lookup: ServiceQuestion, *, needs_server: bool = False
    ) -> c.IndexedCheckServiceNodes:
        """Returns the instances, healthy or not. Raises `ProconsulError`, `TimeoutError`.

        With `needs_server`, a view that has lost its server is not a substitute for a response.
        """
        settings = self._settings
        request = o.ServiceSpecificRequest(
            connect=lookup.connect,
            ingress=lookup.ingress,
            with_failover=lookup.may_fail_over or msgspec.UNSET,
            service_name=lookup.service,
            service_tags=[lookup.tag],
            tag_filter=bool(lookup.tag),
            **self._options(lookup.datacenter, lookup.peer),
            max_age_ns=int(settings.options.cache_max_age_s * 1e9),
        )
        last = None if needs_server else await self._during_outage(request)
        return last or await self._fresh(HEALTH_SERVICES, request)

    async def _during_outage(self, request: o.ServiceSpecificRequest) -> ViewResponse | None:
        """Returns the last known instances if one is healthy. Only a server knows where to fail over to."""
        core = self._agent.core
        settings = self._settings
        if core.views is None or not core.acl.is_valid_during_outage(self.token):
            return None
        out = await core.views.read_during_outage(request, settings.max_stale_ns)
        if out is None or not any(
            is_healthy(row, only_passing=settings.options.only_passing) for row in out.nodes or ()
        ):
            return None
        self.is_own = False
        if out.last_contact_ns > STALE_NS:
            self._agent.metrics.incr("consul.dns.stale_queries")
        return out

    async def node(self, lookup: NodeLookup) -> c.Node | None:
        """Returns a node by name. Raises `ProconsulError`, `TimeoutError`."""
        request = o.NodeSpecificRequest(
            node=lookup.node, **self._options(lookup.datacenter, lookup.peer)
        )
        out: c.IndexedNodeServices = await self._fresh(NODE_SERVICES, request)
        return out.node_services.node if out.node_services is not None else None

    async def query(self, lookup: QueryLookup, source_ip: str) -> PreparedQueryExecuteResponse:
        """Executes a prepared query, which may sort by distance from this agent or from `source_ip`.

        Raises `ProconsulError`, `TimeoutError`.
        """
        settings = self._settings
        out: PreparedQueryExecuteResponse = await self._fresh(
            PREPARED_QUERY,
            PreparedQueryExecuteRequest(
                query_id_or_name=lookup.query,
                **self._options(lookup.datacenter),
                max_age_ns=int(settings.options.cache_max_age_s * 1e9),
                source=o.QuerySource(ip=source_ip),
                agent=o.QuerySource(datacenter=settings.datacenter, node=settings.node_name),
            ),
        )
        return out

    async def virtual_ip(self, lookup: VirtualLookup) -> str:
        """Returns the virtual IP of a service, or "". Raises like `node`."""
        request = o.ServiceSpecificRequest(
            service_name=lookup.service, **self._options(peer=lookup.peer)
        )
        return await self._call(methods.CATALOG_VIRTUAL_IP, request)

    async def nodes(self, datacenter: str = "", peer: str = "") -> c.IndexedNodes:
        """Returns all nodes of a peer or a datacenter, by default this one. Raises like `node`."""
        request = o.DCSpecificRequest(**self._options(datacenter, peer))
        return await self._call(methods.CATALOG_LIST_NODES, request)

    async def queries(self, datacenter: str) -> IndexedPreparedQueries:
        """Returns all prepared queries that the token may read. Raises like `node`."""
        request = o.DCSpecificRequest(**self._options(datacenter))
        return await self._call(methods.PREPARED_QUERY_LIST, request)

    def _options(self, datacenter: str = "", peer: str = "") -> dict[str, Any]:
        """Returns the fields that all requests have. The default datacenter is this one."""
        return {
            "datacenter": datacenter or self._settings.datacenter,
            "token": self.token,
            "allow_stale": self._settings.options.allow_stale,
            **({"peer_name": peer} if peer else {}),
        }

    async def has_datacenter(self, name: str) -> bool:
        """Returns True for a known datacenter or group. The name may be in any case. Raises like `node`."""
        if name == self._settings.datacenter.lower():
            return True
        request = o.DatacentersRequest(
            allow_stale=self._settings.options.allow_stale, with_groups=True
        )
        known = await self._call(methods.CATALOG_LIST_DATACENTERS, request)
        return name in map(str.lower, known or ())

    async def service_at(self, address: str) -> list[c.ServiceNode]:
        """Returns the instances that have this address themselves. Raises like `node`."""
        request = o.ServiceSpecificRequest(service_address=address, **self._options())
        out = await self._call(methods.CATALOG_SERVICE_NODES, request)
        return [row for row in out.service_nodes or () if row.service_address == address]

    async def _fresh[QueryT: QueryOptions, ResultT: QueryMeta](
        self, kind: CacheType[QueryT, ResultT], request: QueryT
    ) -> ResultT:
        if self._settings.options.use_cache:
            if self.now:
                raise MustWait
            out, _ = await self._agent.cache.get(kind, request)
            is_from_view = isinstance(out, ViewResponse)
            own = self._try_call(kind.method, request) if is_from_view else None
            out = own or out
            self.is_own = self.is_own and own is not None
        else:
            out = await self._call(kind.method, request)
        if request.allow_stale:
            if out.last_contact_ns > self._settings.max_stale_ns:
                out = await self._call(kind.method, replace(request, allow_stale=False))
            elif out.last_contact_ns > STALE_NS and not (
                # The heartbeats of a large datacenter are rarer than that.
                out.known_leader and isinstance(out, ViewResponse)
            ):
                self._agent.metrics.incr("consul.dns.stale_queries")
        return out

    def _try_call[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT
    ) -> ResponseT | None:
        if self._agent.state_version() is not None:
            return self._agent.try_rpc(method, request)
        with Dependencies() as dependencies:
            out = self._agent.try_rpc(method, request)
        if dependencies.are_complete:
            self.dependencies.append(dependencies)
        return out

    async def _call[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT
    ) -> ResponseT:
        out = self._try_call(method, request)
        if out is not None:
            return out
        if self.now:
            raise MustWait
        was_own, self.is_own = self.is_own, False
        out = await self._calls.call(method, request)
        # The wait may have brought the result into our own state. Other methods would compute it again.
        own = self._try_call(method, request) if method.is_cacheable else None
        if own is None:
            return out
        self.is_own = was_own
        return own


def rcode_of(error: Exception) -> int:
    """Returns the code with which a failed RPC is answered (`computeRCode`)."""
    if isinstance(error, NoPathToDatacenterError | QueryNotFoundError):
        return dns.NXDOMAIN
    return dns.SERVFAIL
