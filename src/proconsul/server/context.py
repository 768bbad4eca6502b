"""What a subsystem may use of the server that it runs on.

Endpoints, timers, replication and the leader routines get a `ServerContext`, never the whole server.
If only one subsystem needs something, such as the gossip pools, it gets that as a further argument.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from proconsul.cluster.rate import Signal
from proconsul.cluster.versions import level_of
from proconsul.domain.errors import DomainError
from proconsul.domain.later_use import is_portable, unstorable
from proconsul.domain.levels import Level
from proconsul.domain.log.commands import adapt_command, check_command
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType, encode_command
from proconsul.domain.system_metadata import (
    DELETE,
    UPSERT,
    Record,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from proconsul.raft.errors import ApplyTimeout
from proconsul.rpc.blocking import BlockingLimits
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Endpoint, Method, RequestT, ResponseT
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.server.freed_addresses import ADDRESS_COMMANDS, FreedAddresses
from proconsul.server.in_flight import AWAITED_ONLY_WITH_ACLS, WritesInFlight, rows_of
from proconsul.server.replication.source import Primary
from proconsul.server.roles import RoleTracker
from proconsul.server.writers import Writers
from proconsul.state.errors import StateError
from proconsul.state.portability import oldest_reader
from proconsul.util.errors import WireError

if TYPE_CHECKING:
    from proconsul.audit.calls import RpcAudit
    from proconsul.cluster.server_meta import ServerMeta
    from proconsul.raft.node import RaftNode
    from proconsul.runtime.scope import TaskScope
    from proconsul.server.config import ServerConfig
    from proconsul.server.readiness import Readiness
    from proconsul.state.store import Store
    from proconsul.telemetry.metrics import Metrics
    from proconsul.wire.raft import RaftPeer

T = TypeVar("T")

APPLY_S = 30.0
COMMAND_BYTES_MAX = 8 << 20
"""The largest Raft entry. A follower that lags has to receive it within a heartbeat, or it calls an election.
Consul splits requests above 512 KB, and its own limits keep them far below this."""

LARGE_WRITE_BYTES, LARGE_WRITES_MAX = 128 * 1024, 2


class CallDatacenter(Protocol):
    """Sends a request to a server of a datacenter, regardless of the method's route."""

    async def __call__(
        self, method: Method[RequestT, ResponseT], datacenter: str, request: RequestT, /
    ) -> ResponseT: ...


class Fence(Protocol):
    """Holds back writes to the data that all datacenters share. `app` supplies it."""

    def admit(self) -> AbstractAsyncContextManager[None]:
        """Surrounds such a write. Waits while the fence is closed, and then may raise `DomainError`."""

    def paused(self) -> AbstractAsyncContextManager[None]:
        """Surrounds a change that must not overlap with such writes. Raises `TimeoutError`."""

    async def drain(self) -> None:
        """Returns once all admitted writes are applied or have failed. Raises Raft's errors."""

    def guard(self, endpoint: Endpoint) -> Endpoint:
        """Returns the endpoint, surrounded by `admit` if its method is fenced."""


class ServerContext:
    """The state of one server, its log, and the tools that all subsystems share."""

    def __init__(
        self,
        config: ServerConfig,
        metrics: Metrics,
        store: Store,
        raft: RaftNode,
        readiness: Readiness,
        scope: TaskScope,
        call: RpcCaller,
        call_datacenter: CallDatacenter,
        servers_for: Callable[[Iterable[RaftPeer]], list[ServerMeta]],
        fence: Callable[[ServerContext], Fence],
    ) -> None:
        self.config, self.metrics = config, metrics
        self.datacenter = config.identity.datacenter
        self.store = store
        """The replicated state. It is the same object for as long as the server lives."""
        self._large_writes = FairSemaphore(LARGE_WRITES_MAX)
        self.rng = random.SystemRandom()
        self.blocking_limits = BlockingLimits(config.default_query_s, config.max_query_s)
        self.primary_appeared = Signal()
        """Fires when the primary datacenter can be reached again. Retry immediately then."""
        self.roles = RoleTracker(config.identity, store)
        self.shared_writes = fence(self)
        self.primary = Primary(self)
        """The source of replication in a secondary datacenter."""
        self.call = call
        """`call(method, request)` returns the response of the responsible server, which may be this one."""
        self.call_datacenter = call_datacenter
        """`call_datacenter(method, datacenter, request)` asks a server of that datacenter."""
        self.spawn = scope.spawn
        """`spawn(name, coroutine)` starts a task that is cancelled when the server stops."""
        self._raft, self._readiness, self._scope = raft, readiness, scope
        self._servers_for = servers_for
        self._clock = asyncio.get_running_loop().time
        self._in_flight = WritesInFlight(self.barrier)
        self.writers = Writers(self._in_flight)
        self._freed = FreedAddresses(store, lambda data: raft.apply(data, self._clock() + APPLY_S))
        self.audit: RpcAudit | None = None
        self.joining_level = Level.PROCONSUL
        """The level of a server that is just being added to Raft."""

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows."""
        return self._raft.is_leader

    @property
    def is_stopping(self) -> bool:
        """True once the server has begun to stop its tasks. `spawn` raises `RuntimeError` from then on."""
        return self._scope.closed

    def write_slot(self, size: int) -> AbstractAsyncContextManager[None]:
        """Limits the large writes in flight. A value is copied about ten times on its way into the state."""
        return self._large_writes.slot() if size > LARGE_WRITE_BYTES else nullcontext()

    def level(self) -> Level:
        """Returns the data model that every server in Raft understands, with or without a vote.

        A server that gossip does not know counts as the oldest version that could read the state.
        """
        peers = self._raft.configuration()[0].servers
        known = {server.id: level_of(server) for server in self._servers_for(peers)}
        levels = [known.get(peer.id) or oldest_reader(self.store.tables) for peer in peers]
        return min([self.joining_level, *levels])

    def has_consul_servers(self) -> bool:
        """Returns True if Raft has, or may have, a server of real Consul of any version."""
        return self.level() < Level.PROCONSUL

    async def set_metadata(self, key: str, value: str) -> None:
        """Writes a row of the system metadata. An empty value deletes it.

        Raises Raft's errors, and `DomainError` while a server of Consul 1.8 is in Raft.
        """
        if self.level() < Level.CONSUL_1_9:
            raise DomainError(
                f"{self.datacenter} has a server of Consul 1.8, which cannot store {key}: "
                "replace it with proconsul, or remove it from Raft"
            )
        request = SystemMetadataRequest(
            op=UPSERT if value else DELETE, entry=SystemMetadataEntry(key, value)
        )
        # Consul 1.8 may join after the row is deleted, and then skips the entry.
        await self.apply(MessageType.SYSTEM_METADATA, request, may_ignore=True)

    @staticmethod
    def unix_ns() -> int:
        """Returns the time of the wall clock, in nanoseconds since 1970."""
        return time.time_ns()

    def contact(self) -> tuple[bool, int]:
        """Returns whether a leader is known, and the nanoseconds since its last message (0 on the leader)."""
        age = self._raft.last_contact_s
        return self._raft.leader is not None, int((age or 0.0) * 1e9)

    async def consistent_read(self) -> None:
        """Returns once it is proved that this server leads and has applied all earlier writes.

        Raises Raft's errors, or `NotReadyForConsistentReadsError`.
        """
        await self._readiness.consistent_read(self.config.rpc_hold_s)

    async def settled(self, type_: MessageType, request: Any) -> None:
        """Returns once no write is in progress to the rows that `request` would change.

        The caller's permissions can then be evaluated by these rows. Call `apply` without another `await`
        between.
        """
        if not self._readiness.is_whole:
            self._in_flight.doubt()  # a former leader's writes may not be applied here yet
        await self._in_flight.settled(rows_of(type_, request, self.store, authorizing=True))

    async def update_record(
        self, record: Record[T], change: Callable[[T | None], T | None], record_id: str = ""
    ) -> T | None:
        """Replaces a record atomically by `change(record)`, and returns the result. None deletes it.

        Only the leader can do this. Raises Raft's errors, those of `change`, and `DomainError` for the first
        record beside a server of Consul, which would keep it but not act on it.
        """
        key = record.key(record_id)
        await self.settled(
            MessageType.SYSTEM_METADATA, SystemMetadataRequest(entry=SystemMetadataEntry(key))
        )
        stored = self.store.metadata.row(key).value
        result = change(record.decode(stored) if stored else None)
        if (value := record.encode(result)) == stored:
            return result
        if self.has_consul_servers() and not self.store.metadata.has_records():
            raise DomainError(
                f"{self.datacenter} has a server of Consul, which cannot store the record "
                f"{record.name}: replace it with proconsul, or remove it from Raft. "
                "A server that gossip does not know counts as Consul"
            )
        await self.set_metadata(key, value)
        return result

    async def barrier(self) -> None:
        """Returns once all earlier entries of the log are applied. Raises Raft's errors."""
        await self._raft.barrier(self._clock() + APPLY_S)

    async def apply(self, type_: MessageType, request: Any, *, may_ignore: bool = False) -> Any:
        """Commits a command. Returns the result of the state machine, or raises it if it is an error.

        With `may_ignore`, servers that do not know this type of command skip it.
        """
        if not is_portable(request) and (
            problem := unstorable(request, self.datacenter, self.level())
        ):
            raise StateError(problem)
        request = adapt_command(
            request, has_current_rules=self.store.tables.has_current_rules, level=self.level
        )
        data = encode_command(type_, request)
        if may_ignore:
            data = bytes((type_ | IGNORE_UNKNOWN_TYPE_FLAG,)) + data[1:]
        if len(data) > COMMAND_BYTES_MAX:
            raise DomainError(
                f"request of {len(data)} bytes is too large: one Raft entry can hold "
                f"{COMMAND_BYTES_MAX} bytes"
            )
        try:
            check_command(type_, data[1:])
        except WireError as error:
            raise StateError(f"invalid request, nothing was written: {error}") from error
        marks_rows = self.config.acl.enabled or type_ not in AWAITED_ONLY_WITH_ACLS
        rows = rows_of(type_, request, self.store) if marks_rows else None
        if type_ in ADDRESS_COMMANDS and self.store.tables.has_current_rules:
            write = self._freed.propose(type_, request, data)
        else:
            write = self._raft.apply(data, self._clock() + APPLY_S)
        try:
            result = await (self._in_flight.track(rows, write) if rows else write)
        except (asyncio.CancelledError, ApplyTimeout):
            self.writers.abandoned()
            raise
        if isinstance(result, StateError):
            raise result
        return result
