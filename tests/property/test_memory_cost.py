"""A stranger's input holds at most a small multiple of its size in a server's memory, at every port.

The server is simulated, so the measurement does not depend on timing. Its ACLs deny by default, but it
demands neither a gossip key nor certificates, so that the inputs reach every decoder. `tracemalloc` does not
see the memory of OpenSSL and protobuf. The stranger reads all responses: unread ones have tests of their own.
"""

import asyncio
import gc
import logging
import ssl
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from proconsul.domain.catalog.types import Node
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.mesh.ca.stream_names import server_name
from proconsul.mesh.dataplane.services import WATCH_SERVERS
from proconsul.net import dns_server, http2
from proconsul.net.dns_server import _Datagrams
from proconsul.peering.protocol import STREAM_RESOURCES
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.grpc.public import DELTA_ADS
from proconsul.server.grpc.services import SUBSCRIBE
from tests.property import costly_inputs as inputs
from tests.property.plain_server import start_plain_server
from tests.support.simulation.federation import simulate
from tests.support.simulation.kernel import Process, current
from tests.support.simulation.machine import Machine

pytestmark = pytest.mark.ci

FACTOR = 8
CONNECTION_BYTES = 320 << 10
"""A stranger may hold this much, and `FACTOR` times the bytes that it has sent."""
STREAM_BYTES = 12 << 10
QUERY_BYTES = 2 << 10
"""A request in flight and a cached response need this much more, also for honest clients. Their numbers are
limited."""
SETTLE_S = 0.005
ROOT = "root"


@dataclass(frozen=True)
class Entrance:
    """How a protocol is reached: `first` is sent in the clear, and then TLS begins if there is an `alpn`."""

    port: int
    generate: Callable[[], inputs.Inputs]
    first: bytes = b""
    alpn: str = ""
    kind: str = "tcp"
    settle_s: float = SETTLE_S
    """The virtual time for handling an input. Gossip pauses between the steps of a long message."""
    is_peer: bool = False
    is_managed: bool = False
    """True for the server that `setup` has made."""


def _at_8300(purpose: Purpose, generate: Callable[[], inputs.Inputs]) -> tuple[str, Entrance]:
    if purpose.type_byte is None:
        return purpose.name, Entrance(8300, generate, alpn=purpose.alpn, is_managed=True)
    return purpose.name, Entrance(8300, generate, bytes([purpose.type_byte]))


_MESSAGES = partial(inputs.messages, b"", b"\x82\xa1a")
_OF_PURPOSES = {
    Purpose.RPC_SINGLE: inputs.netrpc,
    Purpose.RAFT: inputs.raft,
    Purpose.RPC_MULTI: inputs.yamux,
    Purpose.RPC_SNAPSHOT: _MESSAGES,
    Purpose.RPC_GOSSIP: inputs.values,
    Purpose.RPC_GRPC: partial(inputs.http2, "POST", SUBSCRIBE),
    Purpose.WAN_GOSSIP_PACKET: inputs.wan_packets,
    Purpose.WAN_GOSSIP_STREAM: inputs.values,
    Purpose.MEMBERSHIP: inputs.values,
    Purpose.ENROLMENT: inputs.netrpc,
}
ENTRANCES = {
    "HTTP": Entrance(8500, inputs.http1),
    "HTTPS": Entrance(8501, inputs.http1, alpn="http/1.1"),
    "HTTP/2 reads": Entrance(8501, partial(inputs.http2, "GET", inputs.BLOCKING), alpn="h2"),
    "HTTP/2 writes": Entrance(8501, partial(inputs.http2, "PUT", "/v1/kv/a"), alpn="h2"),
    "xDS": Entrance(8502, partial(inputs.http2, "POST", DELTA_ADS)),
    "gRPC frames": Entrance(8502, partial(inputs.http2_frames, "POST", WATCH_SERVERS)),
    "dataplanes": Entrance(8503, partial(inputs.http2, "POST", WATCH_SERVERS), alpn="h2"),
    "peers": Entrance(
        8503, partial(inputs.http2, "POST", STREAM_RESOURCES), alpn="h2", is_peer=True
    ),
    **{f"TLS at {port}": Entrance(port, inputs.tls) for port in (8300, 8501, 8503)},
    **dict(_at_8300(purpose, _OF_PURPOSES[purpose]) for purpose in Purpose),
    "insecure RPC": Entrance(8300, inputs.netrpc, b"\7", alpn="any"),
    "DNS streams": Entrance(8600, inputs.dns_stream),
    "DNS packets": Entrance(8600, inputs.dns_packets, kind="udp"),
    "gossip streams": Entrance(8301, inputs.gossip_stream, settle_s=0.5),
    "gossip packets": Entrance(8301, inputs.gossip_packets, kind="udp"),
    "encrypted gossip streams": Entrance(8302, inputs.gossip_stream, is_managed=True),
    "encrypted gossip packets": Entrance(8302, inputs.gossip_packets, kind="udp", is_managed=True),
}


class Stranger(asyncio.Protocol):
    """One connection or UDP socket, which discards all that it receives."""

    def __init__(self, server: Machine, entrance: Entrance) -> None:
        self._server = server
        self._address = server.address, entrance.port
        self._settle_s = entrance.settle_s
        self._process = Process(server)
        self._tls: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        if entrance.kind == "udp":
            port = server.listen(self._process, "udp", (server.address, 0), lambda *_: None)
            self._write = partial(port.sendto, address=self._address)
            return
        transport, _ = server.wait(server.connect(self._process, self._address, lambda: self))
        self._write = transport.write
        self._write(entrance.first)
        if entrance.alpn:
            self._shake_hands(entrance)

    def _shake_hands(self, entrance: Entrance) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols([entrance.alpn])
        domain = self._server.agent.core.server.store.connect.trust_domain
        name = server_name("dc1", domain) if entrance.is_peer else "server.dc1.consul"
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        with suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self._write(self._outgoing.read())
        self._server.federation.sleep(SETTLE_S)
        self._tls.do_handshake()

    def data_received(self, data: bytes) -> None:
        self._incoming.write(data)  # `tracemalloc` does not see this buffer

    def send(self, data: bytes | list[bytes]) -> int:
        """Sends bytes or datagrams, lets the server handle them, and returns their size."""
        chunks = data if isinstance(data, list) else [data]
        for chunk in chunks:
            if self._tls is None:
                self._write(chunk)
            else:
                self._tls.write(chunk)
                self._write(self._outgoing.read())
        self._server.federation.sleep(self._settle_s)
        return sum(map(len, chunks))

    def close(self) -> None:
        self._process.kill()
        self._server.federation.sleep(SETTLE_S)


def excess(server: Machine, entrance: Entrance, attack: inputs.Input) -> str | None:
    """Sends an input, and describes the point at which the server holds too much; None if there is none.

    It measures each time that the input has doubled, because the server may close the connection later.
    """
    stranger = Stranger(server, entrance)
    data = attack.data
    allowance = CONNECTION_BYTES + attack.streams * STREAM_BYTES + attack.queries * QUERY_BYTES
    ends = sorted({len(data) >> halvings for halvings in range(6)} | {0})
    sent = 0
    tracemalloc.start()
    try:
        for start, end in pairwise(ends):
            sent += stranger.send(data[start:end])
            limit = allowance + FACTOR * sent
            if tracemalloc.get_traced_memory()[0] > limit:
                gc.collect()
            if (held := tracemalloc.get_traced_memory()[0]) > limit:
                return f"{attack.name}: {sent} bytes hold {held}"
        return None
    finally:
        tracemalloc.stop()
        stranger.close()


def _simulated_dns_socket(owner: dns_server.DnsListener, host: str, port: int) -> Any:
    datagrams = object.__new__(_Datagrams)
    datagrams._owner = owner
    datagrams._socket = current().host.listen(
        current(), "udp", (host, port), partial(datagrams._answer, ancillary=[])
    )
    return datagrams._socket


@contextmanager
def running_server(*, is_managed: bool = False) -> Iterator[Machine]:
    with simulate() as federation, pytest.MonkeyPatch.context() as patch:
        patch.setattr(dns_server, "_Datagrams", _simulated_dns_socket)
        if is_managed:
            (server,) = federation.add_datacenter("dc1", s1="server")
        else:
            server = start_plain_server(
                federation,
                acl={"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT}},
            )
            assert server.http("POST", "/v1/peering/token", {"PeerName": "other"}, ROOT)
        federation.sleep(2)
        compile_filter("Node == a", Node)  # loads the compiler
        logging.disable()  # the simulation and pytest would keep every line
        try:
            yield server
        finally:
            logging.disable(logging.NOTSET)


def findings(server: Machine, entrance: Entrance) -> Iterator[str]:
    for number, attack in enumerate(entrance.generate()):
        if number == 0:
            with closing(Stranger(server, entrance)) as first:
                first.send(attack.data)  # the first request loads modules
        if found := excess(server, entrance, attack):
            yield found


@pytest.mark.timeout(300)
@pytest.mark.parametrize("is_managed", [False, True])
def test_no_input_of_a_stranger_holds_much_more_memory_than_its_size(is_managed: bool) -> None:
    names = [name for name, entrance in ENTRANCES.items() if entrance.is_managed == is_managed]
    with running_server(is_managed=is_managed) as server:
        ports = {(kind, port) for kind, _, port in server.ports}
        assert ports <= {(each.kind, each.port) for each in ENTRANCES.values()}, "add the new port"
        suspects = [name for name in names if list(findings(server, ENTRANCES[name]))]
    # The interpreter allocates too, when it first imports a module or enlarges a table of its own.
    # Only what an input holds is held again in a new server.
    for name in suspects:
        with running_server(is_managed=is_managed) as server:
            assert not list(findings(server, ENTRANCES[name])), name


def test_the_measurement_notices_if_unknown_settings_are_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http2, "limit_settings", lambda frame: frame)
    with running_server() as server:
        for name in "HTTP/2 reads", "xDS", "dataplanes", "peers", "RPC_GRPC":
            assert "unknown settings" in next(findings(server, ENTRANCES[name])), name
