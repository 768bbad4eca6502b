"""One of our Raft nodes and a real Consul server are the two voters of a cluster.

Membership comes from Consul's own recovery file (`raft/peers.json`), so that neither gossip nor the
rest of a server is needed: raft connections on Consul's port 8300 start with type byte 1.
"""

import asyncio
import json
import os
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import BinaryIO

import pytest

from proconsul.dev.ports import free_ports
from proconsul.dev.waiting import until
from proconsul.dev.world import World
from proconsul.net import tcp, tcp_server
from proconsul.net.stream import PushStream
from proconsul.raft.applier import Replace
from proconsul.raft.core.types import Config
from proconsul.raft.node import NodeConfig, RaftNode
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.raft.transport import Transport
from tests.support.waiting import eventually

CONSUL = Path(
    os.environ.get(
        "PROCONSUL_CONSUL_BIN",
        Path(__file__).resolve().parents[2] / ".peers/root/usr/bin/consul",
    )
)
pytestmark = [
    pytest.mark.peer,
    pytest.mark.skipif(not CONSUL.exists(), reason=f"no consul at {CONSUL}"),
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
    pytest.mark.asyncio_loop,
    pytest.mark.ci,
]
KVS = 2


class Consul:
    """A real server on a loopback address of its own."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.id = str(uuid.uuid4())
        self.ports: list[int] = []
        self.rpc, self.http, self.serf = free_ports(3)
        self.address = f"127.0.0.1:{self.rpc}"

    @contextmanager
    def running(self, *flags: str, raft_multiplier: int = 1) -> Iterator[None]:
        config = {
            "ports": {
                "server": self.rpc, "http": self.http, "serf_lan": self.serf, "serf_wan": -1,
                "dns": -1,
            },
            "performance": {"raft_multiplier": raft_multiplier},
        }  # fmt: skip
        with World.empty(self.path) as world:
            world.run_agent(
                "agent", [str(CONSUL)], config, "-server", "-bind=127.0.0.1",
                f"-data-dir={self.path / 'data'}", f"-node-id={self.id}", "-node=real", *flags,
            )  # fmt: skip
            yield

    def get(self, path: str) -> bytes | None:
        """The body, None on any error."""
        return self._send("GET", path)

    def put(self, path: str, data: bytes) -> bool:
        return (self._send("PUT", path, data) or b"").strip() == b"true"

    def _send(self, method: str, path: str, data: bytes | None = None) -> bytes | None:
        connection = HTTPConnection("127.0.0.1", self.http, timeout=60)
        with suppress(OSError), closing(connection):
            connection.request(method, path, data)
            with connection.getresponse() as response:
                return response.read() if response.status == 200 else None
        return None


class Recorder:
    """Keeps all commands; takes a snapshot as it comes."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self.restored = b""

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        self.commands.append(data)
        return None

    def rebuild(self) -> Callable[[], None]:
        self.commands = []
        return lambda: None

    def snapshot(self) -> Iterator[bytes]:
        return iter([self.restored])

    def restore(self, reader: BinaryIO) -> Replace:
        restored = reader.read()

        def replace() -> None:
            self.restored = restored

        return replace


async def _open(server_id: str | None, address: str, deadline: float) -> PushStream:
    host, _, port = address.rpartition(":")
    stream = await tcp.connect((host, int(port)), deadline)
    await stream.write(b"\x01")
    return stream


def _node(path: Path, server_id: str, address: str, fsm: Recorder, timeout_s: float) -> RaftNode:
    return RaftNode(
        NodeConfig(server_id, address, Config(timeout_s, timeout_s, timeout_s / 2)),
        fsm,
        Transport(_open),
        LmdbStore(path / "raft"),
        FileSnapshotStore(path / "raft"),
    )


def _bootstrap(consul: Consul) -> None:
    """A first life alone, with something in the store."""
    with consul.running("-bootstrap"):
        until(lambda: consul.put("/v1/kv/before", b"alone"), timeout_s=60, accept=bool)


async def test_one_quorum_with_a_real_server(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    consul = Consul(tmp_path / "real")
    our_id = str(uuid.uuid4())
    _bootstrap(consul)
    await _both_lead_in_turn(tmp_path, consul, our_id)


async def _both_lead_in_turn(tmp_path: Path, consul: Consul, our_id: str) -> None:
    fsm = Recorder()
    node: RaftNode

    async def serve(stream: PushStream) -> None:
        assert await stream.read_exactly(1) == b"\x01"
        await node.serve(stream)

    listener = tcp_server.TcpServer(serve, name="raft")
    await listener.start("127.0.0.1", 0)
    ours = f"127.0.0.1:{listener.address[1]}"
    peers = [{"id": consul.id, "address": consul.address}, {"id": our_id, "address": ours}]
    (consul.path / "data/raft/peers.json").write_text(json.dumps(peers))

    node = _node(tmp_path, our_id, ours, fsm, timeout_s=30)
    await node.start()
    with ExitStack() as running:
        running.enter_context(consul.running(raft_multiplier=3))
        # The real server leads: it needs our vote, and sends us its snapshot, then entries.
        await eventually(
            partial(asyncio.to_thread, lambda: consul.get("/v1/status/leader") not in (None, b'""'))
        )
        # Only its snapshot says which server has the address that it calls itself by.
        await eventually(lambda: node.leader == (consul.id, consul.address))
        await eventually(lambda: b"alone" in fsm.restored)
        for i in range(30):
            await eventually(
                partial(asyncio.to_thread, partial(consul.put, f"/v1/kv/k{i}", b"theirs"))
            )
        assert await asyncio.to_thread(consul.get, "/v1/kv/k29?raw&consistent") == b"theirs"
        await eventually(lambda: any(b"k29" in command for command in fsm.commands))
        template = next(command for command in fsm.commands if b"k29" in command)
        assert template[0] == KVS
        assert int(node.stats()["last_snapshot_index"]) > 0
        assert {s.id for s in node.configuration()[0].servers} == {consul.id, our_id}
        # Ours cannot be elected with a shorter log, so it must not miss the leader's own writes.
        await asyncio.to_thread(running.close)
    await node.aclose()

    # Restart both. Ours now has the shorter timeout, and leads. Its lease is half of that timeout, which a
    # busy machine must not exceed.
    fsm = Recorder()
    node = _node(tmp_path, our_id, ours, fsm, timeout_s=4.0)
    with consul.running(raft_multiplier=10):
        await eventually(
            partial(asyncio.to_thread, lambda: consul.get("/v1/status/leader") is not None)
        )
        await node.start()
        loop = asyncio.get_running_loop()
        await eventually(lambda: node.is_leader)
        await node.barrier(loop.time() + 60)
        await node.verify_leader(loop.time() + 60)
        key = template.replace(b"k29", b"our").replace(b"theirs", b"mine!!")
        await asyncio.gather(*(node.apply(key, loop.time() + 60) for _ in range(200)))
        await eventually(
            partial(asyncio.to_thread, lambda: consul.get("/v1/kv/our?raw&stale") == b"mine!!")
        )
        leader = await asyncio.to_thread(consul.get, "/v1/status/leader")
        assert json.loads(leader or b"null") == ours
        # Hand-over: the real server understands TimeoutNow.
        await node.leadership_transfer(loop.time() + 60, consul.id)
        await eventually(lambda: node.leader == (consul.id, consul.address))
        await eventually(partial(asyncio.to_thread, partial(consul.put, "/v1/kv/again", b"theirs")))
        await node.aclose()
    await listener.aclose()
