"""An agent that answers DNS's calls from a list, and questions put to it."""

import dataclasses
import random
from collections.abc import Callable
from copy import replace
from types import SimpleNamespace
from typing import Any

import dnslib

from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.queries.types import (
    IndexedPreparedQueries,
    PreparedQuery,
    PreparedQueryExecuteResponse,
)
from proconsul.interfaces.dns.server import DnsServer
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.reads.agent_cache.cache import CacheMeta
from proconsul.reads.agent_cache.types import CacheType
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.settings.dns import Dns
from proconsul.telemetry.metrics import Metrics
from tests.support.blocking import run_blocking
from tests.support.scheduling import use_clock


def instance(
    node: str,
    address: str,
    *,
    own: str = "",
    status: str = "passing",
    port: int = 80,
    meta: dict[str, str] | None = None,
    weights: c.Weights | None = None,
) -> c.CheckServiceNode:
    """One instance of the service web."""
    return c.CheckServiceNode(
        c.Node(node=node, address=address, datacenter="dc1", meta=meta),
        c.NodeService(id="web", service="web", address=own, port=port, weights=weights),
        [c.HealthCheck(node=node, check_id="c", status=status, service_name="web")],
    )


class FakeCache:
    """Asks its agent once for each question."""

    def __init__(self, agent: FakeAgent) -> None:
        self.agent = agent
        self.kept: dict[Any, Any] = {}

    async def get(self, kind: CacheType, request: Any) -> tuple[Any, CacheMeta]:
        key = kind.key(request)
        if key not in self.kept:
            self.kept[key] = await self.agent.rpc(kind.method, request)
        return self.kept[key], CacheMeta()


class FakeAgent:
    """Services by name. With `later` nothing can be had synchronously; with `error` nothing at all."""

    def __init__(self, **services: list[c.CheckServiceNode]) -> None:
        self.metrics = Metrics()
        self.cache: Any = FakeCache(self)
        self.core = SimpleNamespace(views=None)
        self.services = services
        self.queries: list[str] = []
        """Names of prepared queries that find nothing."""
        self.later = False
        self.error: Exception | None = None
        self.last_contact_ns = 0
        self.version: int | None = 1
        self.calls: list[tuple[str, Any]] = []

    def state_version(self) -> int | None:
        return self.version

    def try_rpc(self, method: Method, request: Any) -> Any | None:
        return None if self.later else self._answer(method, request)

    async def rpc(self, method: Method, request: Any) -> Any:
        return self._answer(method, request)

    def _answer(self, method: Method, request: Any) -> Any:
        self.calls.append((method, request))
        if self.error is not None:
            raise self.error
        stale = {"last_contact_ns": self.last_contact_ns if request.allow_stale else 0}
        rows = [row for rows in self.services.values() for row in rows]
        if getattr(request, "peer_name", None):
            return method.response()
        match method:
            case methods.HEALTH_SERVICE_NODES:
                found = self.services.get(request.service_name)
                if request.tag_filter:
                    tags = {tag.lower() for tag in request.service_tags or ()}
                    found = [r for r in found or () if tags & set(r.service.tags or ())]
                return c.IndexedCheckServiceNodes(nodes=found, **stale)
            case methods.CATALOG_NODE_SERVICES:
                nodes = [row.node for row in rows if row.node.node == request.node]
                found = c.NodeServices(nodes[0]) if nodes else None
                return c.IndexedNodeServices(node_services=found, **stale)
            case methods.CATALOG_LIST_DATACENTERS:
                return ["dc1", "DC2"]
            case methods.CATALOG_LIST_NODES:
                return c.IndexedNodes(nodes=[row.node for row in rows])
            case methods.CATALOG_SERVICE_NODES:
                return c.IndexedServiceNodes(service_nodes=[])
            case methods.PREPARED_QUERY_LIST:
                return IndexedPreparedQueries(
                    queries=[PreparedQuery(name=name) for name in self.queries]
                )
            case methods.PREPARED_QUERY_EXECUTE:
                rows = self.services.get(request.query_id_or_name, [])
                return PreparedQueryExecuteResponse(service="web", nodes=rows, datacenter="dc1")
        raise remote_error(f"rpc: can't find method {method}")


SETTINGS = DnsSettings("dc1", "here", (b"consul",))


class DnsHarness:
    """A DNS server before a fake agent. Keyword arguments are its settings."""

    def __init__(self, agent: FakeAgent, exchange: Any = None, **settings: Any) -> None:
        self.agent = agent
        self.now = 0.0
        self.token = "token"
        own = {
            f.name: settings.pop(f.name) for f in dataclasses.fields(SETTINGS) if f.name in settings
        }
        self.settings = replace(SETTINGS, **own, options=Dns(**settings))
        clock: Callable[[], float] = lambda: self.now  # noqa: E731
        self.server = DnsServer(
            agent, self.settings, exchange, lambda: self.token, random.Random(1), clock, lambda: 7.0
        )

    def raw(self, data: bytes, *, tcp: bool = False) -> Any:
        """What `handle` gives, run to its end."""

        async def send_request() -> bytes | None:
            use_clock(float)
            outcome = self.server.handle(data, "192.0.2.99", tcp)
            return outcome if outcome is None or isinstance(outcome, bytes) else await outcome

        return run_blocking(send_request())

    def __call__(
        self, name: str, kind: str = "A", *, tcp: bool = False, edns: int = 0
    ) -> dnslib.DNSRecord:
        """The answer to a question, parsed."""
        query = dnslib.DNSRecord.question(name, kind)
        if edns:
            query.add_ar(dnslib.EDNS0(udp_len=edns))
        return dnslib.DNSRecord.parse(self.raw(bytes(query.pack()), tcp=tcp))


def fleet(count: int) -> list[c.CheckServiceNode]:
    """So many passing instances, each on a node of its own."""
    row = instance("n", "10.0.0.0")
    return [
        replace(
            row,
            node=replace(row.node, node=f"n{n}", address=f"10.0.{n // 250}.{n % 250 + 1}"),
            service=replace(row.service, port=n),
        )
        for n in range(count)
    ]
