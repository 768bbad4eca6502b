"""What a subsystem may use of the server that it runs on.

Endpoints, timers, replication and the leader routines get a `ServerContext`, never the whole server.
If only one subsystem needs something, such as the gossip pools, it gets that as a further argument.
"""

import asyncio
import random
import time
import uuid
from collections.abc import Callable, Hashable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol

from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import Requirement, ServerSet
from proconsul.domain.errors import DomainError
from proconsul.domain.log.commands import adapt_command, check_command
from proconsul.domain.log.guard import encode_guard
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType, encode_command
from proconsul.domain.requirements import guarded_requirements, without_guarded_fields
from proconsul.domain.system_metadata import (
    DELETE,
    UPSERT,
    Record,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from proconsul.raft.errors import ApplyTimeout
from proconsul.raft.node import RaftNode
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Endpoint, Method
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.shield import WriteShield
from proconsul.runtime.wakeup import Signal
from proconsul.server.health.integrity_alerts import IntegrityAlerts
from proconsul.server.health.stall import STALL_S
from proconsul.server.membership_record.local_copy import MembershipTracker
from proconsul.server.replication.source import Primary
from proconsul.server.sites.groups import GroupNames
from proconsul.server.writes.access_journal import AccessJournal
from proconsul.server.writes.change_queue import ChangeQueue
from proconsul.server.writes.freed_addresses import ADDRESS_COMMANDS, FreedAddresses
from proconsul.server.writes.in_flight import (
    AWAITED_ONLY_WITH_ACLS,
    WritesInFlight,
    rows_of,
    rows_of_peer,
)
from proconsul.server.writes.writers import Writers
from proconsul.state import records
from proconsul.state.errors import StateError
from proconsul.state.store import Store
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import WireError
lazy from proconsul.audit.calls import RpcAudit
lazy from proconsul.server.config import ServerConfig
lazy from proconsul.server.health.readiness import Readiness

if TYPE_CHECKING:
    from proconsul.server.capabilities.replicas import ReplicaTracker


APPLY_S = 30.0
COMMAND_BYTES_MAX = 8 << 20
"""The largest Raft entry. A follower that lags has to receive it within a heartbeat, or it calls an election.
Consul splits requests above 512 KB, and its own limits keep them far below this."""

LARGE_WRITE_BYTES = 128 * 1024
LARGE_WRITES_MAX = 2


class CallDatacenter(Protocol):
    """Sends a request to a server of a datacenter, regardless of the method's route."""

    async def __call__[RequestT, ResponseT](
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
        replicas: ReplicaTracker,
        fence: Callable[[ServerContext], Fence],
    ) -> None:
        self.config = config
        self.metrics = metrics
        self.datacenter = config.identity.datacenter
        self.store = store
        """The replicated state. It is the same object for as long as the server lives."""
        self.restores = 0
        """How often this server has replaced the state by a snapshot, as the leader."""
        self._large_writes = FairSemaphore(LARGE_WRITES_MAX)
        self.rng = random.SystemRandom()
        self.blocking_limits = config.blocking
        self.primary_appeared = Signal()
        """Fires when the primary datacenter can be reached again. Retry immediately then."""
        self.call = call
        """`call(method, request)` returns the response of the responsible server, which may be this one."""
        self.call_datacenter = call_datacenter
        """`call_datacenter(method, datacenter, request)` asks a server of that datacenter."""
        self.spawn = scope.spawn
        """`spawn(name, coroutine)` starts a task that is cancelled when the server stops."""
        self.shield = WriteShield()
        """Completes the writes of callers that have gone. Only dispatchers use it."""
        self._raft = raft
        self._readiness = readiness
        self._scope = scope
        self.replicas = replicas
        self.stall = readiness.stall
        self.integrity = IntegrityAlerts(config.state_dir, metrics)
        self._in_flight = WritesInFlight(self.barrier)
        self.writers = Writers(self._in_flight)
        self._freed = FreedAddresses(store, lambda data: raft.apply(data, _apply_deadline()))
        self.audit: RpcAudit | None = None
        self.changes = ChangeQueue()
        # These keep the context, so they get it once it has everything else.
        self.membership = MembershipTracker(self)
        self.groups = GroupNames(self)
        self._journal = AccessJournal(self)
        self.shared_writes = fence(self)
        self.primary = Primary(self)
        """The source of replication in a secondary datacenter."""

    @property
    def is_branch(self) -> bool:
        """True if this datacenter is confined. An operator can confine it while it runs."""
        return self.membership.roles.is_branch(self.datacenter)

    @property
    def distant(self) -> frozenset[str]:
        """The datacenters that this one does not watch, because both are spokes (docs/design/gossip.md)."""
        primary = self.config.identity.primary_datacenter
        return self.membership.roles.distant_from(self.datacenter, primary)

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows."""
        return self._raft.is_leader

    @property
    def is_empty(self) -> bool:
        """True if this server leads a primary that has lost its state."""
        return self._readiness.is_empty

    @property
    def is_stopping(self) -> bool:
        """True once the server has begun to stop its tasks. `spawn` raises `RuntimeError` from then on."""
        return self._scope.closed

    def write_slot(self, size: int) -> AbstractAsyncContextManager[None]:
        """Limits the large writes in flight. A value is copied about ten times on its way into the state."""
        return self._large_writes.slot() if size > LARGE_WRITE_BYTES else nullcontext()

    def raft_servers(self) -> ServerSet:
        """Returns the capabilities of all servers in Raft, including failed ones and those without a vote."""
        return self.replicas.current()

    async def set_flags(self, flags: tuple[str, ...]) -> None:
        """Sets those flags in the system metadata that are not set yet. Raises Raft's errors."""
        for flag in flags:
            if not self.store.tables.has_flag(flag):
                await self.set_metadata(flag, "true")

    async def set_metadata(self, key: str, value: str) -> None:
        """Writes a row of the system metadata. An empty value deletes it.

        Raises Raft's errors, and `StateError` while a server of Consul 1.8 is in Raft.
        """
        request = SystemMetadataRequest(
            op=UPSERT if value else DELETE, entry=SystemMetadataEntry(key, value)
        )
        # Consul 1.8 may join after the row is deleted, and then skips the entry.
        await self.apply(MessageType.SYSTEM_METADATA, request, may_ignore=True)

    @staticmethod
    def unix_ns() -> int:
        """Returns the time of the wall clock, in nanoseconds since 1970."""
        return time.time_ns()

    @property
    def recovered_ms(self) -> int:
        """The generation: the Unix time of this cluster's last recovery, or a later one. 0 without any."""
        return self._raft.lineage.generation

    def contact(self) -> tuple[bool, int]:
        """Returns whether the state follows a leader, and its age in nanoseconds (0 on the leader)."""
        age_s = self._raft.state_age_s or 0.0
        # A stalled follower still hears its leader, but its state does not follow.
        is_lost = self.stall.reason and age_s > STALL_S
        return self._raft.leader is not None and not is_lost, int(age_s * 1e9)

    async def consistent_read(self) -> None:
        """Returns once it is proved that this server leads and has applied all earlier writes.

        Raises Raft's errors, or `NotReadyForConsistentReadsError`.
        """
        await self._readiness.consistent_read(self.config.performance.rpc_hold_timeout_s)

    async def settled(self, type_: MessageType, request: Any) -> None:
        """Returns once no write is in progress to the rows that `request` would change.

        The caller's permissions can then be evaluated by these rows. Call `apply` without another `await`
        between.
        """
        if not self._readiness.is_whole:
            self._in_flight.doubt()  # a former leader's writes may not be applied here yet
        await self._in_flight.settled(rows_of(type_, request, self.store, authorizing=True))

    def exclusively(self, key: Hashable) -> AbstractAsyncContextManager[None]:
        """Returns the lock for `key`, which protects a sequence of reads and writes.

        Inside, the writes of earlier holders and of former leaders are applied. Raises Raft's errors.
        """
        if not self._readiness.is_whole:
            self._in_flight.doubt()
        return self._in_flight.exclusively(key)

    async def update_record[T](
        self, record: Record[T], change: Callable[[T | None], T | None], record_id: str = ""
    ) -> T | None:
        """Replaces a record atomically by `change(record)`, and returns the result. None deletes it.

        Only the leader can do this. Raises the errors of `change` and of `put_record`.
        """
        key = record.key(record_id)
        await self.settled(
            MessageType.SYSTEM_METADATA, SystemMetadataRequest(entry=SystemMetadataEntry(key))
        )
        stored = self.store.metadata.row(key).value
        result = change(record.decode(stored) if stored else None)
        if record.encode(result) != stored:
            await self.put_record(record, result, record_id)
        return result

    async def put_record[T](self, record: Record[T], value: T | None, record_id: str = "") -> None:
        """Writes a record, whatever its present value is. None deletes it.

        Raises Raft's errors, and `DomainError` if a server lacks one of its fields. The first record that is
        not portable is also refused beside a server of Consul, which would keep it but not act on it.
        """
        found = guarded_requirements(value)
        if not (record.is_portable or self.store.metadata.has_records()):
            found.append(Requirement(f"the record {record.name}", Capability.RECORDS))
        if problem := self.raft_servers().unstorable(found):
            raise DomainError(problem.reason)
        key = record.key(record_id)
        encoded = record.encode(value)
        if record.is_portable:
            await self.apply(MessageType.CONNECT_CA, records.command(key, encoded))
        else:
            await self.set_metadata(key, encoded)

    async def barrier(self) -> None:
        """Returns once all earlier entries of the log are applied. Raises Raft's errors."""
        await self._raft.barrier(_apply_deadline())

    @property
    def applied_index(self) -> int:
        """The index of the last entry that this server has applied."""
        return self._raft.applied_index

    async def apply(
        self, type_: MessageType, request: Any, *, may_ignore: bool = False, peer: str = ""
    ) -> Any:
        """Commits a command. Returns the result of the state machine, or raises it if it is an error.

        With `may_ignore`, servers that do not know this type of command skip it. Only the importer of a
        `peer` names it, and can then write that peer's catalog instead of ours.
        """
        needs = self.replicas.check_command(type_, request)
        request = without_guarded_fields(request, needs or Capability.NONE)
        request = adapt_command(request, self.store.tables.rules, self.raft_servers)
        data = encode_command(type_, request)
        if may_ignore:
            data = bytes((type_ | IGNORE_UNKNOWN_TYPE_FLAG,)) + data[1:]
        if len(data) > COMMAND_BYTES_MAX:
            raise DomainError(
                f"request of {len(data)} bytes is too large: one Raft entry can hold "
                f"{COMMAND_BYTES_MAX} bytes"
            )
        try:
            check_command(type_, data[1:], peer)
        except WireError as error:
            raise StateError(f"invalid request, nothing was written: {error}") from error
        if needs and self.raft_servers().read_guards():
            data = encode_guard(needs, data)
        marks_rows = self.config.acl.enabled or type_ not in AWAITED_ONLY_WITH_ACLS
        rows = rows_of(type_, request, self.store) if marks_rows else None
        if peer:
            rows = rows_of_peer(peer)
        before = self._journal.observe(type_, request)
        if type_ in ADDRESS_COMMANDS and self.store.tables.rules.allocates_virtual_ips:
            write = self._freed.propose(type_, request, data)
        else:
            write = self._raft.apply(data, _apply_deadline())
        try:
            result = await (self._in_flight.track(rows, write) if rows else write)
        except asyncio.CancelledError, ApplyTimeout:
            self.writers.abandoned()
            raise
        if isinstance(result, StateError):
            raise result
        if before is not None:
            await self._journal.record(before)
        return result


def _apply_deadline() -> float:
    return asyncio.get_running_loop().time() + APPLY_S


def new_id(is_taken: Callable[[str], bool]) -> str:
    """A random UUID that is not taken."""
    while is_taken(found := str(uuid.uuid4())):
        continue
    return found
