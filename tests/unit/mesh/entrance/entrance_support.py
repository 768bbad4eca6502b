"""An entrance on the loopback whose mesh is plain TCP, and whose list of people the test sets."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from copy import replace
from dataclasses import dataclass
from typing import Any, cast

import asyncssh

from proconsul.client import ApiCall, NoResponseError
from proconsul.domain.acl.ssh_access import EntranceRoster, SshAccess
from proconsul.domain.acl.ssh_keys import key_of_blob
from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.mesh.builtin_proxy.open_calls import OpenCalls
from proconsul.mesh.builtin_proxy.routes import CalledService, DialRoute
from proconsul.mesh.entrance.context import EntranceContext
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.greeter import SshGreeter
from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.mesh.entrance.server import EntranceServer
from proconsul.mesh.entrance.visit import SshTarget, Visitor
from proconsul.net import tcp
from proconsul.net.stream import PushStream
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError

LOOPBACK = "127.0.0.1"
SOCKET_BUFFER_BYTES = 32 << 10
"""The kernel would otherwise absorb several MiB for each stalled connection."""

type Device = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
type Tunnel = tuple[asyncssh.SSHReader[bytes], asyncssh.SSHWriter[bytes]]


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()


def new_key() -> asyncssh.SSHKey:
    return asyncssh.generate_private_key("ssh-ed25519")


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - it observes the entrance from outside
            await asyncio.sleep(0.005)


async def is_echoed(tunnel: Tunnel) -> bool:
    reader, writer = tunnel
    writer.write(b"ping")
    return await reader.readexactly(4) == b"ping"


class _AbsentAgent:
    async def execute[T](self, _call: ApiCall[T]) -> T:
        raise NoResponseError("the agent is away")


class _PlainMesh:
    def __init__(self) -> None:
        self.open_calls = OpenCalls()
        self.devices: dict[str, Address] = {}
        self.redirects: dict[str, str] = {}
        self.calls: list[tuple[str, CalledService]] = []

    async def connect(
        self, visitor: Visitor, callee: CalledService
    ) -> tuple[PushStream, DialRoute]:
        self.calls.append((visitor.identity, callee))
        name = self.redirects.get(callee.name, callee.name)
        if name not in self.devices:
            raise CommandError("the secret catalog has no such service")
        deadline = asyncio.get_running_loop().time() + 60
        stream = await tcp.connect(self.devices[name], deadline, None, 0)
        sock = stream.transport.get_extra_info("socket")
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, 4 * SOCKET_BUFFER_BYTES)
        return stream, DialRoute(name, callee.datacenter or "hub", ())


@dataclass
class Row:
    visitor: Visitor
    target: SshTarget
    end: tuple[ConnectionOutcome, int, int] | None = None
    reason: str = ""
    reached: str = ""


class _ListRecorder:
    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.failed_logins = 0
        self.is_broken = False

    async def start(self, visitor: Visitor, target: SshTarget) -> Row:
        if self.is_broken:
            raise ProconsulError("the disk is full")
        self.rows.append(row := Row(visitor, target))
        return row

    def note_detour(self, row: Row, reached: str) -> None:
        row.reached = reached

    def note_answer(self, row: Row) -> None:
        pass

    def end(
        self, row: Row, outcome: ConnectionOutcome, *, sent: int, received: int, reason: str
    ) -> None:
        row.end = outcome, sent, received
        row.reason = reason

    def count_failed_login(self) -> None:
        self.failed_logins += 1


class Rig:
    """It has the people `carl` and `ada`, and the device `plc`, which echoes."""

    address: Address

    def __init__(self, stack: AsyncExitStack, scope: TaskScope, limits: EntranceLimits) -> None:
        self.stack = stack
        self._scope = scope
        self.mesh = _PlainMesh()
        self.recorder = _ListRecorder()
        self.entrants = Entrants(limits.out_of_touch_s)
        self.context = EntranceContext(
            limits=limits,
            entrants=self.entrants,
            mesh=cast("Any", self.mesh),
            greeter=SshGreeter(cast("Any", _AbsentAgent()), self.entrants),
            recorder=cast("Any", self.recorder),
        )
        self.server = EntranceServer(self.context, new_key())
        self.keys = {"carl": new_key(), "ada": new_key()}
        self.people = {
            name: SshAccess(
                name=name,
                keys=(key_of_blob(key.public_data),),
                identity="contractor",
                expires_s=int(time.time()) + 3600,
            )
            for name, key in self.keys.items()
        }
        self.publish()

    def publish(self) -> None:
        self.entrants.take(EntranceRoster(datacenter="hub", people=tuple(self.people.values())))

    def change(self, name: str, /, **changes: Any) -> None:
        self.people[name] = replace(self.people[name], **changes)
        self.publish()

    async def add_device(self, name: str, device: Device) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with closing(writer), suppress(ConnectionError):
                try:
                    await device(reader, writer)
                except asyncio.CancelledError:
                    writer.transport.abort()
                    raise

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            _ = self._scope.spawn(name, serve(reader, writer))

        listener = socket.create_server((LOOPBACK, 0))
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            listener.setsockopt(socket.SOL_SOCKET, option, 4 * SOCKET_BUFFER_BYTES)
        self.stack.callback((await asyncio.start_server(accept, sock=listener)).close)
        self.mesh.devices[name] = listener.getsockname()

    async def enter(self, user: str = "carl", **options: Any) -> asyncssh.SSHClientConnection:
        """Logs in, with her own key unless `client_keys` has others."""
        defaults = {
            "client_keys": [self.keys[user]] if user in self.keys else None,
            "known_hosts": None,
            "config": None,
            "agent_path": None,
            "gss_host": None,
            "x509_trusted_certs": None,
        }
        connection = await asyncssh.connect(*self.address, username=user, **defaults | options)
        self.stack.push_async_callback(connection.wait_closed)
        self.stack.callback(connection.abort)
        return connection

    async def knock(self, source: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Opens a plain connection from an address of the loopback."""
        reader, writer = await asyncio.open_connection(*self.address, local_addr=(source, 0))
        self.stack.callback(writer.close)
        self.stack.callback(writer.transport.abort)
        return reader, writer


@asynccontextmanager
async def entrance(**limits: Any) -> AsyncIterator[Rig]:
    async with TaskScope("devices") as scope, AsyncExitStack() as stack:
        rig = Rig(stack, scope, EntranceLimits(**limits))
        rig.address = await stack.enter_async_context(rig.server.listening((LOOPBACK, 0)))
        await rig.add_device("plc", echo)
        yield rig
    await asyncio.sleep(0)  # Sockets close in the next iteration.
