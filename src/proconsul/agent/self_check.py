"""Tries this agent's certificate and tokens when its leader asks (`domain.federation.self_check`)."""

import asyncio
import time
from collections.abc import Callable, Iterator
from copy import replace

import msgspec

from proconsul.agent.core import AgentCore
from proconsul.agent.local_state import LocalState
from proconsul.agent.tokens import AgentTokens
from proconsul.cluster.identity import Identity
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import MESH_GATEWAY, NodeService
from proconsul.domain.errors import DomainError, NoServersError
from proconsul.domain.federation.self_check import (
    ERROR_CHARS_MAX,
    ID_CHARS_MAX,
    PROXIES_MAX,
    QUERY,
    SELF_CHECK_S,
    TOO_SLOW,
    SelfCheck,
)
from proconsul.gossip.core.serf import QueryEvent
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.net.tls_errors import TlsTimeoutError
from proconsul.rpc.dialer import DialStage, HopError
from proconsul.runtime.scope import TaskScope, gather_in_order
from proconsul.runtime.single_flight import SingleFlight
from proconsul.util.errors import ProconsulError
lazy from proconsul.pki.certificates import facts_of

PAUSE_S = 0.2
WAITING_MAX = 32
"""These limit the work, since every member of the pool can send queries."""
SERVERS_MAX = 3


def _is_refusal(error: Exception) -> bool:
    """Returns True if a server was reached, and has ended the handshake or the call in time."""
    if isinstance(error, HopError):
        return error.hop is DialStage.TLS and not isinstance(error.__cause__, TlsTimeoutError)
    return not isinstance(error, TimeoutError)


class SelfChecker:
    """The checks of one agent with the managed CA."""

    def __init__(
        self,
        identity: Identity,
        core: AgentCore,
        tokens: AgentTokens,
        local: LocalState,
        leaves: LeafManager,
        scope: TaskScope,
    ) -> None:
        self._identity = identity
        self._core = core
        self._tokens = tokens
        self._local = local
        self._leaves = leaves
        self._scope = scope
        self._shared = SingleFlight.of_task("self-check", self._check, scope.spawn, PAUSE_S)
        self._waiting = 0
        self.config_fault: Callable[[], str] = lambda: ""
        """Returns why the agent runs with the copy of the operator's files, or ""."""

    def handle_query(self, query: QueryEvent) -> None:
        """Responds in a task, if the query asks for a check."""
        if query.name == QUERY and self._waiting < WAITING_MAX and not self._scope.closed:
            self._waiting += 1
            _ = self._scope.spawn("self-check-query", self._respond(query))

    async def _respond(self, query: QueryEvent) -> None:
        try:
            check = await self._shared
            # the leader asks again at once after a timeout, and needs a new attempt
            self._shared.fresh_s = 0.0 if check.rpc_error == TOO_SLOW else PAUSE_S
            self._core.lan.respond(query, msgspec.msgpack.encode(check))
        finally:
            self._waiting -= 1

    async def _check(self) -> SelfCheck:
        assert self._core.tls is not None
        now_s = time.time()
        validity = facts_of(self._core.tls.certificate_pem).validity
        fault = validity.fault(now_s)
        found = SelfCheck(
            now_s,
            fault.reason if fault else "",
            bad_leaves=self._leaves.count_invalid(),
            config_fault=self.config_fault(),
        )
        try:
            async with asyncio.timeout(SELF_CHECK_S):
                await self._connect()
                bad = {
                    kind
                    for kind, secret, permits in self._uses()
                    if not await self._allows(secret, permits)
                }
                stale = await self._stale_proxies()
        except (ProconsulError, TimeoutError) as error:
            return replace(found, rpc_error=str(error)[:ERROR_CHARS_MAX] or TOO_SLOW)
        return replace(found, bad_tokens=tuple(sorted(bad)), stale_proxies=stale)

    async def _stale_proxies(self) -> tuple[str, ...]:
        async def works(proxy: NodeService) -> bool:
            token = self._local.service_token(proxy.id)
            name = proxy.proxy.destination_service_name or proxy.service
            return not token or await self._allows(
                token, lambda authorizer: authorizer.service_write(name)
            )

        proxies = [
            row for row in self._local.services().values() if row.kind not in ("", MESH_GATEWAY)
        ]
        results = zip(proxies, await gather_in_order(*map(works, proxies)), strict=True)
        return tuple(
            sorted(proxy.id[:ID_CHARS_MAX] for proxy, is_ok in results if not is_ok)[:PROXIES_MAX]
        )

    async def _connect(self) -> None:
        """Opens a new connection, because TLS has verified the open ones only when they began.

        One server that accepts it suffices. Otherwise a server's refusal is raised in preference to
        any other error, so that a server that is off does not hide a lockout.
        """
        known = self._core.router.servers(self._identity.datacenter)
        others = [server for server in known if server.node != self._identity.node_name]
        if not (servers := (others or known)[:SERVERS_MAX]):
            raise NoServersError
        clock = asyncio.get_running_loop().time
        refusal: Exception | None = None
        for server in servers:
            is_decisive = server is servers[-1] and refusal is None
            timeout_s = SELF_CHECK_S if is_decisive else SELF_CHECK_S / SERVERS_MAX
            try:
                await self._core.pool.probe(server.destination, clock() + timeout_s)
            except (ProconsulError, TimeoutError) as error:
                if is_decisive:
                    raise
                if _is_refusal(error):
                    refusal = error
            else:
                return
        assert refusal is not None
        raise refusal

    def _uses(self) -> Iterator[tuple[str, str, Callable[[Authorizer], bool]]]:
        """Yields the kind and the secret of each token, with a permission that it needs."""
        tokens = self._tokens
        node = self._identity.node_name
        yield "agent", tokens.agent, lambda authorizer: authorizer.node_write(node)
        if tokens.dns:
            yield "dns", tokens.dns, lambda authorizer: authorizer.node_read(node)
        if tokens.replication:
            yield "replication", tokens.replication, lambda authorizer: authorizer.acl_write()
        for service in list(self._local.services().values()):
            if service.kind == MESH_GATEWAY and (token := self._local.service_token(service.id)):
                yield "gateway", token, lambda authorizer: authorizer.node_read(node)

    async def _allows(self, secret: str, permits: Callable[[Authorizer], bool]) -> bool:
        try:
            return permits((await self._core.acl.resolve(secret)).on_node(self._identity.node_name))
        except DomainError:
            return False
