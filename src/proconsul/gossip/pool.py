"""One gossip pool (LAN or WAN) of this agent. It runs Serf's machine with sockets, real time and a file.

The rest of the system uses only `GossipPool`. The machine and its sockets may run on their own event loop, so
that no request delays the response to a probe. Calls are passed to that loop, and events come back. Nothing
is polled: the machine runs when a packet, bytes of a stream or a request arrive, or when its timer is due.
"""

import asyncio
import logging
import os
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from proconsul.domain.error_decoder import GossipKeyError, is_error
from proconsul.gossip import requests
from proconsul.gossip.core.memberlist import JoinDone, Keyring, LeaveDone
from proconsul.gossip.core.serf import (
    Member,
    MemberEvent,
    MemberEventKind,
    MemberStatus,
    QueryDone,
    QueryEvent,
    QueryParams,
    QueryReply,
    Serf,
    SerfConfig,
    SerfError,
    SnapshotAppend,
    UserEvent,
    VivaldiCoordinate,
)
from proconsul.gossip.core.serf.events import KeysChanged, SerfOutput
from proconsul.gossip.key_saver import KeySaver
from proconsul.gossip.pump import Pump
from proconsul.gossip.relay import EventRelay
from proconsul.gossip.relay import PoolEvent as PoolEvent  # noqa: PLC0414 - users of the pool need it
from proconsul.gossip.snapshot_file import SnapshotFile
from proconsul.gossip.targets import JoinError, TargetError, parse_target, resolve
from proconsul.gossip.transport import GossipTransport
from proconsul.net.stream import Stream
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Labels, Metrics
from proconsul.util.address import Address, host_port, parse_host_port
from proconsul.util.clock import Rng
from proconsul.util.refusal import Refusal

CONCURRENT_JOINS_MAX = 8


class GossipQueryResult(Struct):
    """The nodes that acknowledged a query, and the responses by node."""

    acks: list[str] = field(default_factory=list)
    responses: dict[str, bytes] = field(default_factory=dict)


class GossipPool:
    """Start it once. After `shutdown`, create a new one. Use it on the event loop that created it."""

    def __init__(
        self,
        config: SerfConfig,
        transport: GossipTransport,
        *,
        on_event: Callable[[PoolEvent], None] | None = None,
        snapshot_path: Path | None = None,
        default_port: int | None = None,
        rng: Rng | None = None,
        metrics: Metrics | None = None,
        own: EventLoop | None = None,
        keep_keyring: Callable[[Sequence[bytes]], None] | None = None,
        newer_key: bytes | None = None,
    ) -> None:
        """`own` is the event loop of the machine and the transport. The default is the running loop.

        `keep_keyring` is called once, on a thread, when another member has accepted the keys. A mistyped key
        must not be saved, because it would have priority over the corrected one. `newer_key` replaces all
        keys if members refuse them, but accept the newer one.

        `default_port` is for join targets without a port; by default, it is the bound port. An advertised
        port of 0 becomes the bound port. Metrics have the pool's name (`lan`, `wan`) as the label `network`.
        """
        self._main_loop = EventLoop()
        self._gossip_loop = own if own is not None else self._main_loop
        self._metrics = metrics if metrics is not None else Metrics()
        self._labels: Labels = (("network", config.log_name.rpartition(".")[2]),)
        self._config = config
        self._transport = transport
        self._default_port = default_port
        self._rng: Rng = rng if rng is not None else random.Random()
        self._log = logging.getLogger(f"proconsul.{config.log_name}")
        self._relay = EventRelay(on_event, self._log) if on_event is not None else None
        self._file: SnapshotFile | None = None
        if snapshot_path is not None:
            self._file = SnapshotFile(snapshot_path, rejoin_after_leave=config.rejoin_after_leave)
        self._pump: Pump | None = None
        self._scope = TaskScope(config.log_name)
        self._joins: dict[int, asyncio.Future[str | None]] = {}
        self._join_slots = asyncio.Semaphore(CONCURRENT_JOINS_MAX)
        self._leaving: asyncio.Future[None] | None = None
        self._queries: dict[int, tuple[asyncio.Future[None], Callable[[QueryReply], None]]] = {}
        self._keep_keyring = keep_keyring
        self._newer_key = newer_key
        self._keys = KeySaver(self._scope, self._respond)
        self._newer_key_lock = asyncio.Lock()
        self.left = False
        self.last_caller = ""
        """The IP address that last opened a stream, even one that could not be decrypted. It is a hint."""
        self.refresh_keys: Callable[[str, Address], Awaitable[bool]] | None = None
        """Gets a member that has refused our keys. If it returns True, the join is repeated."""
        self.former_members: dict[str, str] = {}
        """The "ip:port" of the members that were alive when this agent last ran, by name."""
        self.on_request: Callable[[bytes], bytes | None] = lambda _request: None
        """Responds to the `request` of another agent, on the machine's loop. Set it before `start`."""

    # --- start and stop -----------------------------------------------------------------------

    async def start(self) -> None:
        """Opens the sockets, reads the snapshot, and begins to rejoin the known members.

        Raises `TransportError`, `ConfigError` or `SerfError`.
        """
        await self._gossip_loop.run(self._start())
        await self._drain_events()

    async def _start(self) -> None:
        previous = await self._file.load() if self._file is not None else None
        if previous is not None:
            self.former_members = dict(previous.alive)
        await self._transport.start(self._packet, self._accept)
        memberlist = self._config.memberlist
        host, port = memberlist.advertise
        memberlist = replace(
            memberlist,
            advertise=(host, port or self._transport.address[1]),
            random_bytes=memberlist.random_bytes or os.urandom,
            respond=self.on_request,
        )
        config = replace(self._config, memberlist=memberlist, snapshot=self._file is not None)
        self._pump = Pump(
            serf=Serf(config, self._rng, previous),
            transport=self._transport,
            scope=self._scope,
            on_output=self._on_output,
            metrics=self._metrics,
            labels=self._labels,
        )
        self._pump.start()

    def _packet(self, data: bytes, source: Address) -> None:
        if self._pump is not None:
            self._pump.packet(data, source)

    async def _accept(self, stream: Stream) -> None:
        self.last_caller = stream.peer.address[0]
        if self._pump is not None:
            await self._pump.accept(stream)

    async def leave(self) -> None:
        """Announces that this node leaves, and waits for a limited time until that has spread. Idempotent."""
        if not self.left and self._pump is not None and not self._pump.closed:
            await self._gossip_loop.run(self._leave())

    async def _leave(self) -> None:
        if self._leaving is None:
            self._leaving = asyncio.get_running_loop().create_future()
            self._machine().leave(self._now())
            self._run()
        config = self._config
        limit_s = (
            config.broadcast_timeout_s
            + config.memberlist.leave_timeout_s
            + config.leave_propagate_delay_s
            + 1.0
        )
        try:
            async with asyncio.timeout(limit_s):
                await asyncio.shield(self._leaving)
        except TimeoutError:
            self._log.warning("leave did not finish within %.0f s", limit_s)
        self.left = True
        if self._file is not None:
            await self._file.flush(durable=True)

    async def shutdown(self) -> None:
        """Stops immediately. Without a previous `leave`, other members report a failure. Idempotent."""
        await self._gossip_loop.run(self._shutdown())

    async def _shutdown(self) -> None:
        if self._pump is not None:
            self._pump.close()
        for join in self._joins.values():
            if not join.done():
                join.set_result("the gossip pool was shut down")
        for done, _ in self._queries.values():
            if not done.done():
                done.set_result(None)
        await self._transport.aclose()
        await self._keys.saved()
        await self._scope.aclose()
        if self._file is not None:
            file, self._file = self._file, None
            await file.aclose()

    # --- requests -----------------------------------------------------------------------------

    async def join(self, targets: Sequence[str], *, ignore_old: bool = False) -> int:
        """Joins through each target. Returns the number of addresses through which it succeeded.

        Targets are `host`, `host:port`, `name/host:port` or `[v6]:port`. With `ignore_old`, earlier user
        events are not delivered. Raises `JoinError` if there were targets and none could be joined.
        """
        try:
            joined = await self._gossip_loop.run(self._join(targets, ignore_old))
        except JoinError as error:
            if not await self._has_refreshed_keys(error):  # noqa: ASYNC120 - a cancelled join needs no error
                raise
            joined = await self._gossip_loop.run(self._join(targets, ignore_old))
        await self._drain_events()
        return joined

    async def _has_refreshed_keys(self, error: JoinError) -> bool:
        for place, reason in error.failures:
            if self.refresh_keys is not None and is_error(reason, GossipKeyError):
                node, _, address = place.rpartition("/")
                if await self.refresh_keys(node, parse_host_port(address)):
                    return True
        return False

    async def replace_keys(self, keys: Sequence[bytes]) -> None:
        """Replaces and saves all keys of an encrypted pool. The first encrypts. Raises `ConfigError`."""
        checked = Keyring(keys[0], tuple(keys[1:]))

        def replace_all(_serf: Serf, _now: float) -> None:
            if self.keyring is not None:
                self.keyring.replace(checked.keys)
                self._save_keys()

        await self._submit(replace_all)

    async def _join(self, targets: Sequence[str], ignore_old: bool) -> int:
        failures: list[tuple[str, str]] = []
        places: list[tuple[str, Address]] = []
        default_port = self._default_port or self._transport.address[1]
        for text in targets:
            try:
                target = parse_target(text, default_port)
                places += [(target.node, address) for address in await resolve(target)]
            except TargetError as wrong:
                failures.append((text, str(wrong)))
        joined, refusals = await self._join_all(places, ignore_old)
        if not joined and any(is_error(reason, GossipKeyError) for _, reason in refusals):
            joined, refusals = await self._join_by_newer_key(places, ignore_old, refusals)
        await self._keys.saved()
        failures += refusals
        if joined == 0 and failures:
            raise JoinError(failures)
        for place, reason in failures:
            self._log.warning("failed to join %s: %s", place, reason)
        return joined

    async def _join_all(
        self, places: Sequence[tuple[str, Address]], ignore_old: bool
    ) -> tuple[int, list[tuple[str, str]]]:
        """Returns how many nodes were joined, and the others with the reasons."""
        failures: list[tuple[str, str]] = []
        attempts = [
            self._scope.spawn("join", self._join_one(node, address, ignore_old))
            for node, address in places
        ]
        joined = 0
        for (node, address), attempt in zip(places, attempts, strict=True):
            refusal = await attempt
            if refusal is None:
                joined += 1
            else:
                place = host_port(address)
                failures.append((f"{node}/{place}" if node else place, refusal.reason))
        return joined, failures

    async def _join_by_newer_key(
        self,
        places: Sequence[tuple[str, Address]],
        ignore_old: bool,
        refusals: list[tuple[str, str]],
    ) -> tuple[int, list[tuple[str, str]]]:
        """Tries only the newer key. If it is not accepted either, all keys stay as they were."""
        async with self._newer_key_lock:
            key = self._newer_key
            keyring = self.keyring
            if key is None or keyring is None:
                return 0, refusals
            known = keyring.keys
            keyring.replace([key])
            joined = 0
            try:
                joined, _ = await self._join_all(places, ignore_old)
            finally:
                if not joined:
                    keyring.replace(known)
            if not joined:
                return 0, refusals
            self._newer_key = None
            self._log.warning(
                "the gossip keys were rotated in the meantime: using the key in encrypt"
            )
            self._save_keys()
            return joined, []

    async def _join_one(self, node: str, address: Address, ignore_old: bool) -> Refusal | None:
        async with self._join_slots:
            try:
                sid = self._machine().join(node, address, self._now(), ignore_old=ignore_old)
            except SerfError as error:
                return Refusal(str(error))
            done: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
            self._joins[sid] = done
            try:
                self._run()
                reason = await done
                return None if reason is None else Refusal(reason)
            finally:
                del self._joins[sid]

    async def request(self, to: Address, data: bytes, deadline: float) -> bytes:
        """Returns the response of the agent at a gossip address. It also works before `start`.

        Raises `TimeoutError`, or a `ProconsulError` if there is no response.
        """
        return await requests.request(
            config=self._config.memberlist,
            transport=self._transport,
            to=to,
            data=data,
            deadline=deadline,
        )

    async def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Marks a failed member as left. `prune` also forgets it. Raises `SerfError`."""
        await self._submit(lambda serf, now: serf.force_leave(name, now, prune=prune))

    async def exclude(self, matches: Callable[[str], bool]) -> None:
        """Forgets and ignores the members whose names match, until the next call."""
        await self._submit(lambda serf, now: serf.exclude(matches, now))

    async def set_distant(self, matches: Callable[[str], bool] | None) -> None:
        """Contacts only a few lasting neighbours among the members whose names match. None ends that."""
        await self._submit(lambda serf, _now: serf.memberlist.set_distant(matches))

    async def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replaces this node's tags. Raises `SerfError` if they are too long."""
        await self._submit(lambda serf, now: serf.set_tags(tags, now))

    async def update_tags(self, tags: Mapping[str, str]) -> None:
        """Sets some tags atomically, and keeps the others, also before `start`. Raises `SerfError`."""
        if self._pump is None:
            self._config = replace(self._config, tags={**self._config.tags, **tags})
            return
        await self._submit(lambda serf, now: serf.set_tags({**serf.node.tags, **tags}, now))

    async def user_event(self, name: str, payload: bytes, *, coalesce: bool = False) -> None:
        """Sends an event to all nodes, including this one. Raises `SerfError` if it is too large."""
        await self._submit(lambda serf, now: serf.user_event(name, payload, now, coalesce=coalesce))

    async def query(
        self,
        name: str,
        payload: bytes = b"",
        params: QueryParams | None = None,
        on_reply: Callable[[QueryReply], None] | None = None,
        *,
        enough: int | None = None,
    ) -> GossipQueryResult:
        """Sends a query to all nodes, and waits until it times out. Raises `SerfError`.

        It returns earlier once it has `enough` responses.
        """
        return await self._gossip_loop.run(self._query(name, payload, params, on_reply, enough))

    async def _query(
        self,
        name: str,
        payload: bytes,
        params: QueryParams | None,
        on_reply: Callable[[QueryReply], None] | None,
        enough: int | None,
    ) -> GossipQueryResult:
        result = GossipQueryResult()
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def collect(reply: QueryReply) -> None:
            if reply.ack:
                result.acks.append(reply.sender)
            else:
                result.responses[reply.sender] = reply.payload
            if on_reply is not None:
                self._main_loop.post(on_reply, reply)
            if len(result.responses) == enough and not done.done():
                done.set_result(None)

        query_id, _ = self._machine().query(name, payload, self._now(), params)
        self._queries[query_id] = (done, collect)
        try:
            self._run()
            await done
        finally:
            del self._queries[query_id]
        return result

    def respond(self, event: QueryEvent, payload: bytes) -> None:
        """Answers a query from `on_event`. Logs a warning if it is too late or the response is too large."""
        self._gossip_loop.post(self._respond, event, payload)

    def _respond(self, event: QueryEvent, payload: bytes) -> None:
        try:
            self._machine().respond(event, payload, self._now())
        except SerfError as error:
            self._log.warning("query %s is not answered: %s", event.name, error)
        self._run()

    async def _submit(self, request: Callable[[Serf, float], object]) -> None:
        """Runs a request on the machine's loop, and executes its outputs."""

        async def execute() -> None:  # noqa: ASYNC124 - what runs on another loop is a coroutine
            request(self._machine(), self._now())
            self._run()

        await self._gossip_loop.run(execute())
        await self._drain_events()

    async def _drain_events(self) -> None:
        """Lets `on_event` get the events of a request before its caller continues."""
        if self._relay is not None:
            await self._relay.drain()

    # --- state, which the machine's loop replaces as a whole --------------------------------------

    def members(self) -> list[Member]:
        """Returns all known members with any status, including this node."""
        return self._machine().roster.members()

    def absences_s(self) -> dict[str, float]:
        """Returns the seconds since this node learned that a member failed or left, by name."""
        return self._machine().roster.absences_s(self._now())

    def member_count(self) -> int:
        """Returns the number of `members`, without listing them."""
        return len(self._machine().roster)

    def alive_count(self) -> int:
        """Returns how many nodes memberlist considers alive, including this one."""
        return self._machine().node.alive_count()

    def is_rejoining(self) -> bool:
        """Returns True while the members that were known before the start are being tried."""
        return self._machine().rejoiner.is_trying

    def take_namesakes(self) -> dict[str, tuple[str, int]]:
        """Returns the addresses that have claimed members' names since the last call. They are hints."""
        node = self._machine().node
        found, node.namesakes = node.namesakes, {}
        return found

    def take_rival(self) -> Member | None:
        """Returns a member that has claimed this node's name or ID since the last call. It is a hint."""
        node = self._machine().node
        found, node.rival = node.rival, None
        return found

    def cluster(self) -> str:
        """Returns the cluster in this node's tag, or else that of the live servers, or ""."""
        return self._machine().node.boundary.cluster

    def local(self) -> Member:
        """Returns this node."""
        member = self._machine().roster.get(self._config.node_name)
        if member is None:
            raise SerfError("the gossip pool is not started")
        return member

    def member(self, name: str) -> Member | None:
        """Returns the member with that name, or None."""
        return self._machine().roster.get(name)

    def coordinate(self) -> VivaldiCoordinate | None:
        """Returns this node's network coordinate; None if coordinates are off."""
        client = self._machine().node.coordinates
        return client.coordinate if client is not None else None

    def coordinates(self) -> dict[str, VivaldiCoordinate]:
        """Returns the last known coordinates by node name."""
        return dict(self._machine().node.positions)

    def stats(self) -> dict[str, str]:
        """Returns Serf's statistics, as `consul info` prints them."""
        return self._machine().stats()

    @property
    def keyring(self) -> Keyring | None:
        """The gossip keys; None without encryption. Key queries of other nodes change them."""
        return self._config.memberlist.keyring

    # --- the machine's outputs ----------------------------------------------------------------

    def _machine(self) -> Serf:
        if self._pump is None or self._pump.closed:
            raise SerfError("the gossip pool is not running")
        return self._pump.serf

    def _run(self) -> None:
        """Executes the machine's outputs after a request."""
        if self._pump is not None:
            self._pump.run()

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    def _on_output(self, output: SerfOutput | JoinDone | LeaveDone) -> None:
        match output:
            case JoinDone(sid, error):
                if (join := self._joins.get(sid)) is not None and not join.done():
                    join.set_result(error)
            case LeaveDone():
                if self._leaving is not None and not self._leaving.done():
                    self._leaving.set_result(None)
            case SnapshotAppend(lines):
                if self._file is not None:
                    self._file.append(lines)
            case QueryReply():
                if (query := self._queries.get(output.id)) is not None:
                    query[1](output)
            case QueryDone(query_id):
                if (query := self._queries.get(query_id)) is not None and not query[0].done():
                    query[0].set_result(None)
            case KeysChanged(key_query):
                self._save_keys(key_query)
            case MemberEvent() | UserEvent() | QueryEvent():
                if self._keep_keyring is not None and isinstance(output, MemberEvent):
                    self._keep_keys(output)
                self._publish(output)

    def _keep_keys(self, event: MemberEvent) -> None:
        own = self._config.node_name
        keyring = self.keyring
        keep = self._keep_keyring
        joined = event.kind is MemberEventKind.JOIN and any(m.name != own for m in event.members)
        if joined and keyring is not None and keep is not None:
            self._keep_keyring = self._newer_key = None
            self._keys.save(keep, keyring)

    def _save_keys(self, query: QueryEvent | None = None) -> None:
        if (save := self._config.save_keyring) is not None and self.keyring is not None:
            self._keys.save(save, self.keyring, query)

    def measure(self) -> None:
        """Updates the metrics that describe a state. Call it every few seconds."""
        if self._pump is None or self._pump.closed:
            return
        stats = self._pump.serf.stats()
        metrics = self._metrics
        labels = self._labels
        for queue, name in (("event", "Event"), ("intent", "Intent"), ("query", "Query")):
            metrics.sample(f"consul.serf.queue.{name}", int(stats[f"{queue}_queue"]), labels)
        metrics.gauge("consul.memberlist.health.score", int(stats["health_score"]), labels)
        dropped = getattr(self._transport, "dropped", 0)
        metrics.gauge("consul.memberlist.udp.dropped", dropped, labels)
        counts = Counter(member.status for member in self.members())
        for status in MemberStatus:
            labelled = (*labels, ("status", status.name.lower()))
            metrics.gauge("consul.serf.members", counts[status], labelled)

    def _count(self, event: PoolEvent) -> None:
        match event:
            case MemberEvent(kind, members):
                name = f"consul.serf.member.{kind.name.lower()}"
                self._metrics.incr(name, len(members), self._labels)
            case UserEvent():
                self._metrics.incr("consul.serf.events", 1, self._labels)
            case QueryEvent():
                self._metrics.incr("consul.serf.queries", 1, self._labels)

    def _publish(self, event: PoolEvent) -> None:
        self._count(event)
        if self._relay is not None:
            self._relay.put(event)
