"""Keeps the inputs of registered proxies current while no Envoy is connected, as Consul's proxycfg does.

An Envoy that starts during an outage of the servers thus gets the last good configuration. This module builds
no resources, and does not check Envoy's token.

The agent keeps the inputs of every proxy that has had an Envoy, and of up to 256 others. It discards them if
the servers refuse the proxy's token.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass
from functools import partial

from proconsul.domain.catalog.types import NodeService
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.mesh.proxycfg.registry import ProxyRegistry
from proconsul.runtime.time_limit import wait_for_event

PROXIES_MAX = 256
"""Beyond this number, only proxies that have had an Envoy are followed. Each costs several queries."""

# The least time between two computations for one proxy, and between two searches for new proxies.
PAUSE_S = 0.1
SCAN_S = 1.0

RECHECK_S = 10.0
"""A change of the agent's default token is noticed within this time."""


@dataclass(slots=True)
class ProxyState:
    """The inputs of one proxy. Either a stream or the standby owns them."""

    inputs: ProxyInputs
    owner: Hashable
    """The result of `Standby.owner_of` at the last complete computation."""
    token: str
    """The token that read the inputs. It is the registration's, or Envoy's if that one was deleted."""


class Standby:
    """Owns the state of each proxy that has no stream. `refresh` runs a proxy's computation once."""

    def __init__(
        self,
        queries: ProxyQueries,
        registry: ProxyRegistry,
        registered_token: Callable[[str], str],
        refresh: Callable[[NodeService, ProxyState], Awaitable[None]],
    ) -> None:
        self._queries = queries
        self._registry = registry
        self._registered_token = registered_token
        self._refresh = refresh
        self._scope = queries.scope
        self._kept: dict[str, tuple[ProxyState, asyncio.Task[None]]] = {}
        self._streams = Counter[str]()
        self._changed = asyncio.Event()

    async def run(self, is_proxy: Callable[[NodeService], bool]) -> None:
        """Follows the agent's registrations until it is cancelled."""
        unsubscribe = self._registry.subscribe(self._changed.set)
        try:
            while True:
                self._changed.clear()
                await asyncio.sleep(SCAN_S)
                for proxy in filter(is_proxy, self._registry.services().values()):
                    is_owned = proxy.id in self._kept or proxy.id in self._streams
                    if not is_owned and len(self._kept) < PROXIES_MAX:
                        self._keep(proxy.id, self._new_state(proxy))
                await self._changed.wait()
        finally:
            unsubscribe()

    def owner_of(self, proxy: NodeService) -> Hashable:
        """Returns the parts of a registration that decide who may have its state."""
        token = self._registered_token(proxy.id)
        return proxy.kind, proxy.service, proxy.proxy.destination_service_name, token

    @contextmanager
    def lend(self, proxy: NodeService, envoy_token: str, *, returns: bool) -> Iterator[ProxyState]:
        """Gives an authorized stream the proxy's state, or an empty one. It is kept if it `returns`."""
        state = self._new_state(proxy)
        if proxy.id in self._kept:
            kept, task = self._kept.pop(proxy.id)
            task.cancel()
            if self._is_valid(kept, proxy) and kept.token in (state.token, envoy_token):
                state = kept
            else:
                kept.inputs.close()
        self._streams[proxy.id] += 1
        try:
            yield state
        finally:
            self._streams -= Counter([proxy.id])
            if not returns or proxy.id in self._streams or self._scope.closed:
                state.inputs.close()
            else:
                self._keep(proxy.id, state)

    def _new_state(self, proxy: NodeService) -> ProxyState:
        token = self._registered_token(proxy.id)
        return ProxyState(ProxyInputs(self._queries), self.owner_of(proxy), token)

    def _is_valid(self, state: ProxyState, proxy: NodeService) -> bool:
        return state.owner == self.owner_of(proxy) and not state.inputs.has_revoked_results

    def _keep(self, proxy_id: str, state: ProxyState) -> None:
        # In a context of its own, because it outlives the stream that it follows.
        follow = partial(self._follow, proxy_id, state)
        self._kept[proxy_id] = state, Context().run(self._scope.supervise, "standby", follow)

    async def _follow(self, proxy_id: str, state: ProxyState) -> None:
        changed = state.inputs.changed
        unsubscribe = self._registry.subscribe(changed.set, proxy_id)
        try:
            while (proxy := self._registry.service(proxy_id)) and self._is_valid(state, proxy):
                changed.clear()
                await self._refresh(proxy, state)
                await asyncio.sleep(PAUSE_S)
                await wait_for_event(changed, RECHECK_S)
        finally:
            unsubscribe()
        state.inputs.close()
        del self._kept[proxy_id]
        self._changed.set()
