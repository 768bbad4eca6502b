"""Alias checks have the health of another node or service (`agent/checks/alias.go`).

For this node they follow the local state, and for another node its checks in the catalog.
"""

import asyncio
from collections.abc import Awaitable, Iterable
from copy import replace

from proconsul.agent.checks.probes import CheckSpec
from proconsul.agent.checks.runner import Update
from proconsul.agent.local_state import LocalState
from proconsul.agent.tokens import AgentTokens
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CRITICAL,
    PASSING,
    WARNING,
    HealthCheck,
    IndexedHealthChecks,
)
from proconsul.domain.options import NodeSpecificRequest
from proconsul.reads.agent_cache.cache import ResolveAuthorizer
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.follow import follow
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import equal_fold
from proconsul.util.goquote import go_quote

REFRESH_S = 60.0
"""The local state is read again after this time even if it reports no change."""
QUERY_NS = 60 * 10**9
MAX_STALE_NS = 15 * 10**9
GRACE_S = 1.0
"""After a failed query, the check keeps its status until another one fails this much later."""
EXISTENCE_ATTEMPTS = 4
PAUSE_S = 0.05
"""The least time between two evaluations of a local alias. Changes that come meanwhile count as one."""
DENIED_S = 5.0
"""A token that may not read the followed service is tried again after this time."""
HOPS_MAX = 8
"""A failure is passed on through at most this many aliases. Aliases that follow each other would otherwise
keep each other critical, and quote each other's output without end."""
_QUOTING = "Aliased check "
"""Each alias puts this before the output that it quotes, so its occurrences count the hops."""
_HIDDEN_NAME = "(node check)"
_HIDDEN_OUTPUT = "the token of the alias check needs node:read to show the output"


class AliasChecks:
    """Follows the health of other nodes and services. Each alias check has a call of `follow`."""

    def __init__(
        self,
        datacenter: str,
        state: LocalState,
        caller: RpcCaller,
        tokens: AgentTokens,
        update: Update,
        authorizer_for: ResolveAuthorizer,
    ) -> None:
        self._datacenter = datacenter
        self._state = state
        self._caller = caller
        self._tokens = tokens
        self._update = update
        self._authorizer_for = authorizer_for

    async def follow(self, spec: CheckSpec) -> None:
        """Report to the check until cancelled."""
        if spec.how.alias_node:
            await self._follow_catalog(spec)
        else:
            await self._follow_local(spec)

    async def _follow_local(self, spec: CheckSpec) -> None:
        changed = asyncio.Event()
        readable_name = ""
        service_ids = ("", spec.how.alias_service)  # the empty ID stands for the node's own checks
        unsubscribes = [self._state.subscribe(changed.set, each) for each in service_ids]
        try:
            while True:
                await checkpoint()  # thousands of aliases may wake together
                changed.clear()
                reads_node = await self._may_quote_node(spec)
                followed = self._state.service(spec.how.alias_service)
                name = followed.service if followed else readable_name
                if name != readable_name and await self._may_read(spec, name):
                    readable_name = name
                    continue  # the ID may belong to another service by now
                result = self._local_result(spec, readable_name, reads_node)
                self._update(spec.check_id, *result)
                await asyncio.sleep(PAUSE_S)
                await wait_for_event(changed, REFRESH_S if name == readable_name else DENIED_S)
        finally:
            for unsubscribe in unsubscribes:
                unsubscribe()

    async def _may_read(self, spec: CheckSpec, name: str) -> bool:
        """Returns True if the check may show the health of this service, which may be newer than the check.

        A proxy may read its destination, because its registration required permission to write that service.
        """
        check = self._state.check(spec.check_id)
        own = self._state.service(check.service_id) if check else None
        if (
            own is not None
            and own.kind == CONNECT_PROXY
            and own.proxy.destination_service_name == name
        ):
            return True
        if spec.is_configured or (own is not None and own.service == name):
            return True
        authorizer = await self._authorizer_for(spec.token or self._tokens.default)
        return authorizer is not None and authorizer.service_read(name)

    async def _may_quote_node(self, spec: CheckSpec) -> bool:
        """Returns True if the check may show the name and the output of a failing check of this node.

        The token is resolved only while such a check fails, because that may need the servers.
        """
        own = self._state.check(spec.check_id)
        if spec.is_configured or (own is not None and not own.service_id):
            return True  # it is trusted, or it belongs to the node and reading it needs node:read
        failing = next((each for each in self._state.checks_of("") if each.status != PASSING), None)
        if failing is None:
            return False
        authorizer = await self._authorizer_for(spec.token or self._tokens.default)
        return authorizer is not None and authorizer.node_read(failing.node)

    def _local_result(
        self, spec: CheckSpec, readable_name: str, reads_node: bool
    ) -> tuple[str, str]:
        followed = self._state.service(spec.how.alias_service)
        if followed is None or followed.service != readable_name:
            return _missing(spec)
        checks = self._state.checks_for(spec.how.alias_service)
        others = (check for check in checks if check.check_id != spec.check_id)
        return evaluate(spec, others, reads_node=reads_node)[:2]

    async def _follow_catalog(self, spec: CheckSpec) -> None:
        request = NodeSpecificRequest(
            datacenter=self._datacenter,
            node=spec.how.alias_node,
            token=spec.token or self._tokens.default,
            allow_stale=True,
            max_query_time_ns=QUERY_NS,
            max_stale_duration_ns=MAX_STALE_NS,
        )
        backoff = Backoff(GRACE_S, QUERY_RETRY_S, jitter=0)

        def fetch(index: int) -> Awaitable[IndexedHealthChecks]:
            return self._caller(methods.HEALTH_NODE_CHECKS, replace(request, min_query_index=index))

        def report(error: Exception) -> None:
            if backoff.failures:
                text = f"Failure checking aliased node or service: {error}"
                self._update(spec.check_id, CRITICAL, text)

        async for response in follow(fetch, report, backoff):
            await checkpoint()
            status, output, found = evaluate(spec, response.health_checks or ())
            if not found and not await self._exists(request, spec.how.alias_service):
                status, output = _missing(spec)
            self._update(spec.check_id, status, output)

    async def _exists(self, request: NodeSpecificRequest, service_id: str) -> bool:
        """True if the other node has the service, and also if no server responds."""
        for attempt in range(1, EXISTENCE_ATTEMPTS + 1):
            try:
                response = await self._caller(methods.CATALOG_NODE_SERVICES, request)
            except ProconsulError, TimeoutError:
                await asyncio.sleep(attempt)
                continue
            found = response.node_services
            return found is not None and service_id in (found.services or {})
        return True


def evaluate(
    spec: CheckSpec, checks: Iterable[HealthCheck], *, reads_node: bool = True
) -> tuple[str, str, bool]:
    """Returns the status, the output, and whether the aliased service has a check of its own.

    Of the worst checks, it quotes the one whose failure has passed through the fewest aliases. Without
    `reads_node`, the node's checks count, but their names and outputs are hidden.
    """
    output = "No checks found."
    found = False
    failing: tuple[tuple[bool, int], HealthCheck] | None = None
    for check in checks:
        if spec.how.alias_node and not equal_fold(check.node, spec.how.alias_node):
            continue
        own = check.service_id == spec.how.alias_service
        if check.service_id and not own:
            continue
        found = found or own
        output = "All checks passing."
        if check.status in (CRITICAL, WARNING):
            hops = check.output.count(_QUOTING) if check.type == "alias" else 0
            rank = (check.status != CRITICAL, hops)
            if hops < HOPS_MAX and (failing is None or rank < failing[0]):
                failing = rank, check
    if failing is None:
        return PASSING, output, found
    (_, hops), check = failing
    if not check.service_id and not reads_node:
        quoting = f"{_QUOTING}{go_quote(_HIDDEN_NAME)} failing: "
        # The prefix is repeated, so that the next alias can still count the hops.
        return check.status, quoting * (hops + 1) + _HIDDEN_OUTPUT, found
    return check.status, f"{_QUOTING}{go_quote(check.name)} failing: {check.output}", found


def _missing(spec: CheckSpec) -> tuple[str, str]:
    return (
        CRITICAL,
        f"Service {spec.how.alias_service} could not be found on node {spec.how.alias_node}",
    )
