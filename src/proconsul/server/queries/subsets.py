"""The subsets by which gateways serve prepared queries (docs/design/calls.md).

The server that executes a query for a proxy announces its conditions to the leader of the called datacenter,
and repeats that while the query is in use. Gateways read them from their leader. Nothing is stored, because
an announcement follows from a read, and a new leader soon hears it again.
"""

import asyncio
import logging
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import NamedTuple
from zlib import crc32

from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.mesh.call.access import admits_branch
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.mesh.intentions.types import DEFAULT_NAMESPACE, MATCH_DESTINATION
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.domain.queries import types as q
from proconsul.domain.queries.gateways import conditions_of, subset_name
from proconsul.rpc import methods
from proconsul.rpc.blocking import wait_s
from proconsul.rpc.table import Call
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.queries.selection import selected
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.lru import store_newest
from proconsul.util.steps import run_to_completion

log = logging.getLogger("proconsul.prepared_query")

RENEWAL_S = 10.0
"""It is well below the time for which gateways keep a subset that their leader has forgotten."""
UNKNOWN_METHOD_S = 300.0
"""How often servers of Consul are asked again. They log each request."""
FIRST_WAIT_S = 2.0
"""How long an execution waits for the response to the first announcement."""
LIFETIME_S = 3600.0
"""Calls go on for this long while the caller's servers are down."""
SUBSETS_MAX = 1024
"""The limit for all full members together."""
BRANCH_SUBSETS_MAX = 16
"""The limit for each branch, so that none can displace the subsets of others."""
CONDITION_CHARS_MAX = 4096
ANNOUNCEMENTS_MAX = 4096
"""How many of its own announcements a server remembers. It repeats a forgotten one early."""
LEADER_CHECK_S = 5.0
READER_S = 30.0
"""A gateway counts as a reader for this long after its query has ended."""


class _Subset(NamedTuple):
    conditions: q.ServiceQuery
    expires_at: float


class SubsetRegistry:
    """The announced subsets of this datacenter, on its leader."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._by_branch: dict[str, dict[str, _Subset]] = {}
        """The subsets by their names. The branch is "" for full members."""
        self._readers: dict[tuple[str, str], float] = {}
        """When each gateway last had a query open, by its node and ID in lower case."""
        self._changed = Signal()

    async def announce(self, request: q.SubsetAnnouncement, call: Call) -> q.AnnouncedSubset:
        """`PreparedQuery.AnnounceSubset`. A subset only narrows a service, so it allows no further call."""
        context = self._context
        conditions = conditions_of(request.conditions)
        size = size_of(conditions)
        if size.chars + size.values > CONDITION_CHARS_MAX:
            return q.AnnouncedSubset()
        if call.branch and not self._may_call(call.branch, conditions.service):
            return q.AnnouncedSubset()
        name = subset_name(conditions)
        now = asyncio.get_running_loop().time()
        own = {
            key: subset
            for key, subset in self._by_branch.get(call.branch, {}).items()
            if now < subset.expires_at
        }
        if name not in own:
            if len(own) >= (BRANCH_SUBSETS_MAX if call.branch else SUBSETS_MAX):
                return q.AnnouncedSubset()
            self._changed.fire()
        own[name] = _Subset(conditions, now + LIFETIME_S)
        self._by_branch[call.branch] = own
        query = q.PreparedQuery(service=conditions)
        rows = await run_steps(selected(context.store, query, lambda _: True, connect=True))
        gateways = [*context.store.catalog.mesh_gateways().value, *filter(is_terminating, rows)]
        is_served = all(row.is_critical or self._is_reader(row, now) for row in gateways)
        return q.AnnouncedSubset(is_accepted=True, is_served=is_served)

    def _may_call(self, branch: str, service: str) -> bool:
        context = self._context
        entry = IntentionMatchEntry(DEFAULT_NAMESPACE, service)
        matching = run_to_completion(context.store.intentions.matching(MATCH_DESTINATION, entry))
        return admits_branch(context.groups.resolve(matching).value, branch)

    def _is_reader(self, gateway: CheckServiceNode, now: float) -> bool:
        read_at = self._readers.get((go_lower(gateway.node.node), go_lower(gateway.service.id)))
        return read_at is not None and now - read_at < READER_S

    async def read(self, request: q.GatewaySubsetsRequest, call: Call) -> q.GatewaySubsets:
        """`PreparedQuery.Subsets`, a blocking query. It lists those of the services that may be read."""
        context = self._context
        clock = asyncio.get_running_loop().time
        deadline = clock() + wait_s(request.max_query_time_ns, context.blocking_limits, context.rng)
        while True:
            if call.authorizer.service_read(request.gateway):
                self._note_reader(request, clock())
            subsets = {
                name: subset.conditions
                for own in self._by_branch.values()
                for name, subset in own.items()
                if clock() < subset.expires_at
                and call.authorizer.service_read(
                    context.store.catalog.spelled(subset.conditions.service)
                )
            }
            index = crc32(" ".join(sorted(subsets)).encode()) + 1
            is_deposed = not (context.is_leader or request.allow_stale)
            if index != request.min_query_index or is_deposed or clock() >= deadline:
                return q.GatewaySubsets(index=index, subsets=list(subsets.values()))
            await self._changed.wait(min(poll_delay_s(LEADER_CHECK_S), deadline - clock()))

    def _note_reader(self, request: q.GatewaySubsetsRequest, now: float) -> None:
        registered = self._context.store.catalog.instance(request.node, request.gateway_id)
        if registered and registered.service == request.gateway:
            self._readers = {key: at for key, at in self._readers.items() if now - at < READER_S}
            self._readers[go_lower(request.node), go_lower(request.gateway_id)] = now


@dataclass(slots=True)
class _Announcement:
    finished: asyncio.Event
    """It is set after the first attempt."""
    response: q.AnnouncedSubset
    due_at: float = 0.0


class SubsetAnnouncer:
    """Announces the queries that this server executes for proxies."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._announcements: dict[tuple[str, str], _Announcement] = {}

    async def announce(self, datacenter: str, query: q.ServiceQuery) -> q.AnnouncedSubset:
        """Returns the latest response of a datacenter. Only the first announcement is waited for."""
        key = datacenter, subset_name(query)
        # Without a response the subset is worth a try, since an earlier announcement may have arrived.
        state = self._announcements.get(key) or _Announcement(
            asyncio.Event(), q.AnnouncedSubset(is_accepted=True)
        )
        store_newest(self._announcements, key, state, ANNOUNCEMENTS_MAX)
        if asyncio.get_running_loop().time() >= state.due_at and not self._context.is_stopping:
            state.due_at = float("inf")
            request = q.SubsetAnnouncement(datacenter=datacenter, conditions=conditions_of(query))
            # It has a context of its own, because it may outlive the caller.
            _ = Context().run(self._context.spawn, "announcement", self._send(request, state))
        if not state.finished.is_set():
            await wait_for_event(state.finished, FIRST_WAIT_S)
        return state.response

    async def _send(self, request: q.SubsetAnnouncement, state: _Announcement) -> None:
        pause_s = 0.0  # after an outage, the next execution tries again
        try:
            with suppress(TimeoutError):
                state.response = await self._context.call(methods.PREPARED_QUERY_ANNOUNCE, request)
                pause_s = RENEWAL_S
        except UnknownMethodError, PermissionDeniedError:
            state.response = q.AnnouncedSubset()
            pause_s = UNKNOWN_METHOD_S
        except ProconsulError as error:
            log.debug("cannot announce a query: datacenter=%s error=%s", request.datacenter, error)
        finally:
            state.due_at = asyncio.get_running_loop().time() + pause_s
            state.finished.set()
