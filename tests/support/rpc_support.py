"""A server port with small handlers, and dialers, for tests of the RPC transport."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from proconsul.net.stream import PeerInfo, PushStream
from proconsul.net.tcp import connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import Handlers, ListenerConfig, RpcListener
from proconsul.rpc.server.session import Dispatch, RpcServerSession
from proconsul.runtime.loops import EventLoop, LoopThread
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.certs import CertificateFiles


def soon(seconds: float = 30.0) -> float:
    return asyncio.get_running_loop().time() + seconds


def contexts(files: CertificateFiles, **verify: bool) -> TlsContexts:
    return TlsContexts(
        TlsConfig(ca_file=files.ca, cert_file=files.certificate, key_file=files.key, **verify)
    )


@dataclass
class Service:
    """What the test server did."""

    metrics: Metrics = field(default_factory=Metrics)
    calls: list[str] = field(default_factory=list)
    cancelled: int = 0
    peers: list[PeerInfo] = field(default_factory=list)
    shared: SharedLimits = field(default_factory=SharedLimits)
    loop: EventLoop | None = None
    """Of the port."""

    async def dispatch(self, method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        self.calls.append(method)
        self.peers.append(peer)
        if method == "Test.Fail":
            raise ProconsulError("no such thing")
        if method == "Test.Bug":
            raise KeyError("secret")
        if method == "Test.Slow":
            try:
                await asyncio.sleep(60)
            except asyncio.CancelledError:
                self.cancelled += 1
                raise
        return [body]

    async def rpc(self, stream: PushStream) -> None:
        await RpcServerSession(stream, self.dispatch, self.metrics, shared=self.shared).serve()

    def tagged(self, tag: bytes) -> Callable[[PushStream], Awaitable[None]]:
        """A handler that says which it is, then echoes."""

        async def handle(stream: PushStream) -> None:
            await stream.write(tag)
            while data := await stream.read():
                await stream.write(data)

        return handle

    @asynccontextmanager
    async def listening(
        self,
        tls: TlsContexts | None = None,
        *,
        timeout_s: float = 30.0,
        max_conns_per_client: int = 100,
        servers_have_names: bool = False,
        on_enrolment: Dispatch | None = None,
    ) -> AsyncIterator[RpcListener]:
        handlers = Handlers(
            self.rpc,
            self.tagged(b"raft"),
            self.tagged(b"snap"),
            self.tagged(b"pckt"),
            self.tagged(b"strm"),
            on_enrolment=on_enrolment,
        )
        config = ListenerConfig(
            "dc1",
            handshake_timeout_s=timeout_s,
            max_conns_per_client=max_conns_per_client,
            servers_have_names=servers_have_names,
        )
        own = self.loop = LoopThread("port")  # as in a server
        listener = RpcListener(config, handlers, self.metrics, tls, EventLoop())
        await own.run(listener.start("127.0.0.1", 0))
        try:
            yield listener
        finally:
            await own.run(listener.aclose())
            await own.stop()


@dataclass
class NativeDialer:
    """Dials as through a gateway: native TLS with ALPN."""

    tls: TlsContexts

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        name = f"{to.node}.server.{to.datacenter}.consul"
        return await client_handshake(
            await connect(to.address, deadline),
            self.tls.client(alpn=purpose.alpn),
            deadline=deadline,
            server_name=name,
            needed_name=name,
            alpn=purpose.alpn,
        )
