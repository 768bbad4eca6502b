"""Real nodes on loopback TCP for the driver's tests."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from proconsul.net import tcp, tcp_server
from proconsul.net.stream import PushStream
from proconsul.raft.applier import Replace
from proconsul.raft.core.types import Config, ConfigurationError
from proconsul.raft.node import NodeConfig, RaftNode
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore, RaftStore
from proconsul.raft.transport import Transport
from proconsul.runtime.loops import EventLoop
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.raft import RaftPeer, Suffrage
from tests.support.waiting import until

FAST = Config(1.0, 1.0, 1.0, 0.01, trailing_logs=20)
"""With shorter times, a slow disk or a busy machine causes elections."""


class Recorder:
    """A state machine that keeps what it receives."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        if data == b"boom":
            raise RuntimeError("cannot apply")
        self.commands.append(data)
        return (index, data)

    def rebuild(self) -> Callable[[], None]:
        self.commands = []
        return lambda: None

    def snapshot(self) -> Iterator[bytes]:
        return iter([b"%s\n" % command for command in list(self.commands)])

    def restore(self, reader: BinaryIO) -> Replace:
        commands = reader.read().splitlines()

        def replace() -> None:
            self.commands = commands

        return replace


class Member:
    """A node with its listener."""

    def __init__(self, path: Path, name: str, config: Config = FAST) -> None:
        self.path = path
        self.name = name
        self.config = config
        self.fsm = Recorder()
        self.leading: list[bool] = []
        self.failures: list[Exception] = []
        self.metrics = Metrics()
        self.open_store: Callable[[Path], RaftStore] = LmdbStore
        self.address = ""
        self.own: EventLoop | None = None
        """Raft's event loop, if not the test's."""
        self.listener = tcp_server.TcpServer(self._serve, name="raft")

    async def _serve(self, stream: PushStream) -> None:
        await self.node.serve(stream)

    async def listen(self) -> None:
        port = int(self.address.rpartition(":")[2] or 0)
        start = self.listener.start("127.0.0.1", port)
        await (start if self.own is None else self.own.run(start))
        self.address = f"127.0.0.1:{self.listener.address[1]}"

    async def start(self) -> None:
        self.node = RaftNode(
            NodeConfig(self.name, self.address, self.config),
            self.fsm,
            Transport(_open, timeout_s=10),
            self.open_store(self.path / self.name),
            FileSnapshotStore(self.path / self.name),
            on_leadership=self.leading.append,
            on_failure=self.failures.append,
            metrics=self.metrics,
            own=self.own,
        )
        await self.node.start()

    async def stop(self) -> None:
        stop = self.listener.aclose()
        await (stop if self.own is None else self.own.run(stop))
        await self.node.aclose()


async def _open(server_id: str | None, address: str, deadline: float) -> PushStream:
    host, _, port = address.rpartition(":")
    return await tcp.connect((host, int(port)), deadline)


async def nowhere(server_id: str | None, address: str, deadline: float) -> PushStream:
    """The way to servers that do not exist."""
    raise OSError("no route")


def soon(seconds: float = 30.0) -> float:
    """A deadline."""
    return asyncio.get_running_loop().time() + seconds


async def cluster(
    path: Path,
    names: str,
    voters: str | None = None,
    own: EventLoop | None = None,
    config: Config = FAST,
) -> list[Member]:
    """Started members; the voters among them are bootstrapped."""
    members = [Member(path, name, config) for name in names]
    for member in members:
        member.own = own
        await member.listen()
    servers = [
        RaftPeer(Suffrage.VOTER, m.name, m.address) for m in members if m.name in (voters or names)
    ]
    for member in members:
        await member.start()
        if member.name in (voters or names):
            with suppress(ConfigurationError):  # the others were quicker, and told it
                await member.node.bootstrap(servers)
    return members


async def leader_of(members: list[Member]) -> Member:
    """The member that leads, once one does."""
    await until(lambda: any(m.node.is_leader for m in members))
    return next(m for m in members if m.node.is_leader)
