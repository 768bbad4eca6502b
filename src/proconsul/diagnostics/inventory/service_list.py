"""Keeps the list of all datacenters' services current, so that one blocking query can wait for all of them.

Each token has a list of its own, because only a datacenter's servers know what the token may see there.
The agent's cache is not used: it would keep whole catalogs, and fetch them again after every change.
"""

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

from proconsul.diagnostics.client import FAILURES, listing_cause
from proconsul.diagnostics.inventory.client import (
    PING_S,
    RESPONSE_TIMEOUT_S,
    InventoryClient,
)
from proconsul.diagnostics.inventory.service_rows import ServiceRow, as_unknown, merge, summarise
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import ServiceDump
from proconsul.domain.diagnosis.causes import requests, routes
from proconsul.domain.errors import RetryElsewhereError
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.options import ServiceDumpRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.runtime.workers import compute

FIRST_RESPONSE_TIMEOUT_S = 0.5
PAUSE_S = 1.0
"""The pause between two reads of a catalog. It grows by as much for each `INSTANCES_PER_PAUSE`."""
INSTANCES_PER_PAUSE = 5000
PINGS_PER_S_MAX = 20
"""The limit for all datacenters together. It also applies to the retries of those that fail."""
BLOCK_S = 60
IDLE_S = 30.0
LISTS_MAX = 32
UNAUTHORIZED_LISTS_MAX = 8
"""The limit for tokens that may read no service. While ACLs cannot be resolved, any text is such a token."""


class Contact(GoStruct, frozen=True):
    """Whether a datacenter answers. `last_contact` is set only while it does not."""

    name: str
    status: str = "loading"
    error: str = ""
    last_contact: datetime | None = None


class Listing(NamedTuple):
    """The response to one request."""

    version: int
    datacenters: list[Contact]
    services: list[ServiceRow]
    branches: tuple[str, ...] = ()


class FederatedServices(GoStruct, frozen=True):
    """The body of the HTTP response, which has the version in a header."""

    datacenters: list[Contact]
    services: list[ServiceRow]
    branches: tuple[str, ...] = ()


class ServiceLists:
    """The lists of all tokens that have asked recently."""

    def __init__(self, datacenter: str, rpc: RpcCaller, scope: TaskScope) -> None:
        self._datacenter = datacenter
        self._rpc = rpc
        self._scope = scope
        self._lists: dict[tuple[str, Authorizer], _List] = {}

    async def get(self, token: str, authorizer: Authorizer, seen: int, wait_s: float) -> Listing:
        """Waits up to `wait_s` for a version other than `seen`. Raises `DomainError` if there is no capacity.

        A token whose permissions have changed has another `authorizer`, and therefore gets a new list.
        """
        key = token, authorizer
        if key not in self._lists:
            self._require_capacity(authorizer)
            self._lists[key] = _List(self._datacenter, InventoryClient(self._rpc, token))
            _ = self._scope.spawn("service-list", self._keep(key))
        return await self._lists[key].get(seen, wait_s)

    def _require_capacity(self, authorizer: Authorizer) -> None:
        refusal = "this agent follows the services for"
        if len(self._lists) >= LISTS_MAX:
            raise RetryElsewhereError(f"{refusal} {LISTS_MAX} tokens")
        unauthorized = sum(not other.service_read_any() for _, other in self._lists)
        if unauthorized >= UNAUTHORIZED_LISTS_MAX and not authorizer.service_read_any():
            raise RetryElsewhereError(f"{refusal} {unauthorized} tokens without service:read")

    async def _keep(self, key: tuple[str, Authorizer]) -> None:
        async with TaskScope("service list") as scope:
            try:
                await self._lists[key].follow_while_used(scope)
            finally:
                del self._lists[key]


class _List:
    """The services that one token sees."""

    def __init__(self, datacenter: str, client: InventoryClient) -> None:
        self._client = client
        self._contacts = {datacenter: Contact(datacenter)}
        self._rows: dict[str, dict[str, ServiceRow]] = {}
        self._read: dict[str, dict[str, ServiceRow]] = {}
        """The rows that each datacenter itself gave last. They are newer than the servers' lists of names."""
        self._heard: dict[str, datetime] = {}
        self._branches = frozenset[str]()
        # Starting from the clock keeps the versions of an earlier list from being used again.
        self._version = time.time_ns() // 1000
        self._changed = Signal()
        self._clock = asyncio.get_running_loop().time
        self._began_at = self._used_at = self._clock()
        self._waiting = 0

    async def get(self, seen: int, wait_s: float) -> Listing:
        self._waiting += 1
        try:
            if seen == self._version:
                await self._changed.wait(wait_s)
            while any(contact.status == "loading" for contact in self._contacts.values()):
                if not await self._changed.wait(
                    self._began_at + FIRST_RESPONSE_TIMEOUT_S - self._clock()
                ):
                    break
        finally:
            self._waiting -= 1
            self._used_at = self._clock()
        names = sorted(self._contacts)
        version = self._version
        contacts = [self._contacts[name] for name in names]
        branches = tuple(name for name in names if name in self._branches)
        rows = await compute(merge, [self._rows.get(name, {}) for name in names])
        return Listing(version, contacts, rows, branches)

    async def follow_while_used(self, scope: TaskScope) -> None:
        """Keeps one task in `scope` for each datacenter, as they join and leave."""
        tasks: dict[str, asyncio.Task[None]] = {}
        names = set(self._contacts)
        known = LastKnown()
        while self._waiting or self._clock() - self._used_at < IDLE_S:
            with suppress(*FAILURES):  # the tasks of the known datacenters report the same failure
                listed = await self._client.datacenters()
                # After a restart during an outage, only the history knows the missing datacenter.
                known = await self._client.last_known()
                names = {*listed, *known.last_seen} or names
            if known.topology:  # Consul has neither a topology nor branches.
                await self._refresh_branches()
            for name in names - tasks.keys():
                self._contacts[name] = Contact(name)
                tasks[name] = scope.spawn(name, self._follow(name, is_away=known.is_away(name)))
            for name in tasks.keys() - names:
                tasks.pop(name).cancel()
                del self._contacts[name]
                self._rows.pop(name, None)
                self._read.pop(name, None)
                self._announce()
            await asyncio.sleep(PING_S)

    async def _refresh_branches(self) -> None:
        with suppress(*FAILURES):
            if (branches := await self._client.branch_names()) != self._branches:
                self._branches = branches
                self._announce()

    async def _follow(self, name: str, *, is_away: bool) -> None:
        index = size = 0
        if is_away:  # The first response need not wait for it.
            await self._note_failure(name, TimeoutError("it is offline"))
        while True:
            try:
                index, size = await self._refresh(name, index)
            except FAILURES as error:
                index = 0
                size = await self._note_failure(name, error)
                await asyncio.sleep(self._ping_interval_s - PING_S)
            await asyncio.sleep(PAUSE_S * (1 + size / INSTANCES_PER_PAUSE))

    async def _note_failure(self, name: str, error: Exception) -> int:
        """Marks the datacenter's services as unknown, or drops them after a refusal. Returns their number."""
        cause = listing_cause(error).code
        rows = {}
        heard = self._heard.get(name)
        if cause == requests.LISTING_DENIED.code:
            self._read.pop(name, None)
        else:
            known = await self._client.last_known(name)
            cause = routes.OFFLINE.code if name in known.often_offline else cause
            last_rows = (self._rows if known.services is None else self._read).get(name, {})
            rows = await compute(as_unknown, name, last_rows, known.services or ())
            if unix_s := known.last_seen.get(name):
                heard = self._heard[name] = datetime.fromtimestamp(int(unix_s), UTC)
        contact = self._contacts[name]
        if (contact.status, contact.last_contact, self._rows.get(name)) != (cause, heard, rows):
            self._rows[name] = rows
            self._contacts[name] = Contact(name, cause, str(error), heard)
            self._announce()
        return len(rows)

    async def _refresh(self, name: str, index: int) -> tuple[int, int]:
        """Reads the next catalog after `index`. Returns its index and its number of instances."""
        dump = await self._next_dump(name, index)
        self._heard[name] = datetime.now(UTC).replace(microsecond=0)
        rows = await compute(summarise, name, dump.nodes or ())
        if rows != self._rows.get(name, {}) or self._contacts[name].status != "ok":
            self._rows[name] = rows
            self._contacts[name] = Contact(name, "ok")
            self._read[name] = rows
            self._announce()
        return dump.index, len(dump.nodes or ())

    async def _next_dump(self, name: str, index: int) -> ServiceDump:
        """Pings while it waits, because a blocking query does not notice that a datacenter is silent."""
        request = ServiceDumpRequest(
            datacenter=name, min_query_index=index, max_query_time_ns=BLOCK_S * 10**9
        )

        async def read() -> ServiceDump | Exception:
            try:
                return await self._client.call(
                    methods.INTERNAL_SERVICE_DUMP, request, BLOCK_S + RESPONSE_TIMEOUT_S
                )
            except FAILURES as error:
                return error  # the scope would log it if it were raised

        async with TaskScope(name) as scope:
            reading: asyncio.Task[ServiceDump | Exception] = scope.spawn("catalog", read())
            await scope.join(PING_S)
            while not reading.done():
                await self._client.ping(name)
                self._heard[name] = datetime.now(UTC).replace(microsecond=0)
                await scope.join(self._ping_interval_s)
        if isinstance(result := reading.result(), Exception):
            raise result
        return result

    @property
    def _ping_interval_s(self) -> float:
        return max(PING_S, len(self._contacts) / PINGS_PER_S_MAX)

    def _announce(self) -> None:
        self._version += 1
        self._changed.fire()
