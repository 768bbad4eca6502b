"""The Envoy resources of proxies that are only in the catalog.

`proxycfg` computes them as it does on an agent. This module supplies what the agent would: the registration
with its defaults, and facts about the proxy's machine. Importing it loads Envoy's types.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from copy import replace
from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.errors import AclNotFoundError
from proconsul.mesh.dataplane.balancing import Balancer
from proconsul.mesh.envoy.assembly import SharedParts
from proconsul.mesh.envoy.errors import ProxyDeniedError, ProxyShedError, UnknownProxyError
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.proxycfg.environment import ProtectedMachine, ProxyEnvironment
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.mesh.proxycfg.source import RESTRICTED_RECHECK_S, ProxySource
from proconsul.net.local_addresses import parse_ip
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import checkpoint
from proconsul.server.catalog.central_config import merged_instance
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower


class CatalogRegistry:
    """The `ProxyRegistry` of one stream. It has only that stream's proxy, and knows when it has to end."""

    def __init__(self, store: Store, tokens: TokenResolver, node: str, proxy_id: str) -> None:
        self._store = store
        self._tokens = tokens
        self._node = node
        self._proxy_id = proxy_id
        self._proxy: NodeService | None = None
        self._end: ProconsulError | None = None
        self._callbacks: set[Callable[[], None]] = set()

    def services(self) -> Mapping[str, NodeService]:
        return {self._proxy_id: self._proxy} if self._proxy else {}

    def service(self, service_id: str) -> NodeService | None:
        """Raises the reason if the stream has to end."""
        if self._end is not None:
            raise self._end
        return self._proxy

    def service_token(self, service_id: str) -> str:
        return ""

    def subscribe(
        self, callback: Callable[[], None], service_id: str | None = None
    ) -> Callable[[], None]:
        self._callbacks.add(callback)
        return partial(self._callbacks.discard, callback)

    async def authorizer(self, token: str) -> Authorizer:
        """Returns the permissions of a token on the proxy's node. Raises `DomainError`."""
        return (self._tokens.known(token) or await self._tokens.resolve(token)).on_node(self._node)

    async def registration(self) -> NodeService:
        """Waits for the proxy, since a pod may start before this server has applied its registration."""
        changed = asyncio.Event()
        self.subscribe(changed.set)
        while (proxy := self.service(self._proxy_id)) is None:
            changed.clear()
            await changed.wait()
        return proxy

    async def follow(self, token: str) -> None:
        """Calls back when the registration or the permissions of the stream's token change."""
        while True:
            try:
                authorizer = self._tokens.known(token) or await self._tokens.resolve(token)
            except ProconsulError as error:
                if self._proxy is None or not isinstance(error, AclNotFoundError):
                    self.end(ProxyDeniedError(str(error)))
                    return
                authorizer = None
            if authorizer is None:  # The stream goes on, so that denials still reach the proxy.
                await self._follow_without_token()
                continue
            with self._tokens.watches.while_unchanged(token, authorizer):
                await self._follow_registration()
            self._notify()

    def end(self, reason: ProconsulError) -> None:
        """Ends the stream with this error."""
        self._end = self._end or reason
        self._notify()

    async def _follow_without_token(self) -> None:
        """Returns when it is time to look the token up again."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RESTRICTED_RECHECK_S):
                await self._follow_registration()

    async def _follow_registration(self) -> None:
        while True:
            _, proxy, watch = merged_instance(self._store, self._node, self._proxy_id)
            if proxy is None and self._proxy is not None:
                self.end(
                    UnknownProxyError(f'"{self._proxy_id}" was deregistered from {self._node}')
                )
            elif proxy != self._proxy:
                self._proxy = proxy
                self._notify()
            await next_change([watch])
            await checkpoint()

    def _notify(self) -> None:
        for callback in self._callbacks:
            callback()


class CatalogSource:
    """Computes the configuration of any proxy of this datacenter, with the token of its stream."""

    def __init__(
        self,
        environment: ProxyEnvironment,
        queries: ProxyQueries,
        store: Store,
        tokens: TokenResolver,
        balancer: Balancer,
    ) -> None:
        """`environment` is that of the server's own proxies."""
        self._environment = environment
        self._queries = queries
        self._store = store
        self._tokens = tokens
        self._balancer = balancer
        self._shared = SharedParts()

    async def watch(
        self,
        proxy_id: str,
        token: str,
        naming_domain: str,
        node: str,
        envoy_version: tuple[int, ...] = (),
        *,
        is_running: bool = False,
    ) -> AsyncGenerator[ResourceSet]:
        """Yields the proxy's resources once it is registered, and whenever they change.

        Raises `ProxyDeniedError`, `UnknownProxyError` after a deregistration, and `ProxyShedError`.
        """
        key = go_lower(node), go_lower(proxy_id)
        self._balancer.admit(key)
        registry = CatalogRegistry(self._store, self._tokens, node, proxy_id)
        following = self._queries.scope.supervise("registration", partial(registry.follow, token))
        try:
            environment = self._environment_of(node, await registry.registration())
            source = ProxySource(
                environment=environment,
                queries=self._queries,
                registry=registry,
                default_token=lambda: token,
                authorizer=registry.authorizer,
                shared=self._shared,
            )
            async with aclosing(
                source.watch(
                    proxy_id,
                    token,
                    naming_domain,
                    stands_by=False,
                    envoy_version=envoy_version,
                    is_running=is_running,
                )
            ) as updates:
                yield await anext(updates)  # noqa: ASYNC119 - the caller uses aclosing
                with self._balancer.serving(key, lambda why: registry.end(ProxyShedError(why))):
                    async for resources in updates:
                        yield resources  # noqa: ASYNC119 - the same
        finally:
            following.cancel()

    def _environment_of(self, node: str, proxy: NodeService) -> ProxyEnvironment:
        """Nothing of the server's machine applies, and no address of the proxy's machine is trusted."""
        row = self._store.catalog.node_row(node)
        address = proxy.address or (row.address if row else "")
        machine = ProtectedMachine(
            None, (), tuple, lambda ip: ip.is_loopback or ip == parse_ip(address)
        )
        return replace(
            self._environment,
            address=address,
            node=node,
            exposed_checks=lambda _: (),
            wait_for_defaults=None,
            protected=self._environment.protected and machine,
            host=None,
            configured_target=lambda _: None,
        )
