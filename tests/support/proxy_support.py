"""Servers that answer the queries of proxies with what a test has set, and an agent in front of them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import replace
from types import SimpleNamespace
from typing import Any

from proconsul.agent.local_state import LocalState
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.acl.requests import ACLTokenResponse
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import AclNotFoundError, UnknownMethodError
from proconsul.domain.federation.link_report import LinkReport
from proconsul.domain.federation.round_trips import RoundTrips
from proconsul.domain.mesh.ca.leaf_holders import LeafHolderAddresses
from proconsul.domain.mesh.ca.types import IndexedCARoots, IssuedCert
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryResponse,
    IndexedConfigEntries,
    ServiceConfigResponse,
)
from proconsul.domain.mesh.discovery_chain import types as chains
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches
from proconsul.domain.peering.requests import (
    IndexedExportedServices,
    IndexedTrustBundle,
    IndexedTrustBundles,
)
from proconsul.domain.queries.types import GatewaySubsets
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.mesh.proxycfg.source import ProxySource
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope

ENVIRONMENT = ProxyEnvironment("dc1", ("consul",), "10.0.0.1", False, lambda _sidecar: ())


def chain_of(service: str, *entries: Any, mode: str = "") -> chains.CompiledDiscoveryChain:
    """Returns the chain that the servers of dc1 compile from these config entries."""
    by_name = {(entry.kind, entry.name): entry for entry in entries}
    request = chains.CompileRequest(service, "dc1", "t.consul", "dc1", mode)
    return compile_chain(request, chains.ChainEntries.of(lambda *key: by_name.get(key)))


def sidecar_row(service: str, host: str, **fields: Any) -> c.CheckServiceNode:
    """Returns a healthy sidecar as the catalog has it."""
    proxy = c.ConnectProxyConfig(destination_service_name=service)
    sidecar = c.NodeService(
        c.CONNECT_PROXY, service=f"{service}-proxy", port=21000, proxy=proxy, **fields
    )
    return c.CheckServiceNode(c.Node(node=host, address=host), sidecar)


class Servers:
    """`responses` has a result or an error by `method`, `method name|kind` or `service.datacenter`.

    The name ends with `?peer=NAME` for imported services. Other requests hang.
    """

    def __init__(self) -> None:
        self.responses: dict[str, Any] = {}
        self.calls: list[tuple[str, Any]] = []
        self.deleted_tokens: set[str] = set()
        self.unsigned: dict[str, Exception] = {}
        """The errors of services that get no certificate."""
        self._changed = asyncio.Event()
        self.index = 10
        self.set(methods.CONNECT_CA_ANCHORS, UnknownMethodError("method ConnectCA.Anchors"))
        self.set(methods.CONNECT_CA_ROOTS, IndexedCARoots(trust_domain="t.consul"))
        self.set(
            methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, c.DatacenterIndexedCheckServiceNodes()
        )
        self.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump())
        self.set(f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse())
        self.set(methods.CONFIG_ENTRY_GET, ConfigEntryResponse())
        self.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries())
        self.set(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, ServiceConfigResponse())
        self.set(methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[[]]))
        self.set(methods.ACL_TOKEN_READ, ACLTokenResponse())
        self.set(methods.PEERING_TRUST_BUNDLE, IndexedTrustBundle())
        self.set(methods.PEERING_TRUST_BUNDLES, IndexedTrustBundles())
        self.set(methods.INTERNAL_EXPORTED_SERVICES, IndexedExportedServices())
        self.set(methods.CONNECT_CA_LEAF_HOLDERS, LeafHolderAddresses())
        self.set(methods.INTERNAL_ROUND_TRIPS, RoundTrips())
        self.set(methods.INTERNAL_LINKS, LinkReport())
        self.set(methods.PREPARED_QUERY_SUBSETS, GatewaySubsets())
        self.set("consul.dc1", c.IndexedCheckServiceNodes())

    def set(self, name: str, response: Any) -> None:
        self.index += 1
        can_block = not isinstance(response, Exception | RoundTrips)
        self.responses[name] = replace(response, index=self.index) if can_block else response
        self._changed.set()
        self._changed = asyncio.Event()

    def __call__(self, method: Method, request: Any) -> Any:
        """Looks `call` up every time, because tests replace it."""
        return self.call(method, request)

    async def call(self, method: Method, request: Any) -> Any:
        is_health = method == methods.HEALTH_SERVICE_NODES
        name = f"{request.service_name}.{request.datacenter}" if is_health else method
        if peer := getattr(request, "peer_name", ""):
            name = f"{name}?peer={peer}"
        about = getattr(request, "name", "") or getattr(request, "service_kind", "")
        if (specific := f"{method} {about}") in self.responses:
            name = specific
        self.calls.append((name, request))
        await asyncio.sleep(0.001)
        while True:
            if request.token in self.deleted_tokens:
                raise AclNotFoundError
            if isinstance(response := self.responses.get(name), Exception):
                raise response
            if response is not None and getattr(response, "index", None) != request.min_query_index:
                return response
            await self._changed.wait()

    async def get(self, request: Any, min_index: int) -> Any:
        """Stands for the agent's leaves, which never change."""
        if request.service in self.unsigned:
            raise self.unsigned[request.service]
        if min_index:
            await asyncio.Event().wait()
        return SimpleNamespace(cert=IssuedCert(modify_index=1))


class Agent:
    """The part of an agent that serves proxies."""

    def __init__(self, scope: TaskScope, environment: ProxyEnvironment = ENVIRONMENT) -> None:
        self.servers: Any = Servers()
        self.state = LocalState("n", 0.0)
        self._scope = scope
        self.authorizer: Callable[[], Any] = lambda: EVERYTHING
        self.queries = ProxyQueries("dc1", self.servers, self.servers, scope)
        self.source = ProxySource(
            environment, self.queries, self.state, lambda: "default", self._resolve
        )

    async def _resolve(self, _token: str) -> Any:
        return self.authorizer()

    def serve(self, proxy: c.NodeService, token: str = "", **envoy: Any) -> list[ResourceSet]:
        """Registers a proxy. Returns a list that gets each of its configurations."""
        seen: list[ResourceSet] = []

        async def watch() -> None:
            async for resources in self.source.watch(proxy.id, "Envoy's", **envoy):
                seen.append(resources)  # noqa: PERF401 - one by one

        self.state.add_service(proxy, token)
        self._scope.spawn("watch", watch())
        return seen


@asynccontextmanager
async def running_agent() -> AsyncIterator[Agent]:
    async with TaskScope("proxies") as scope:
        yield Agent(scope)
