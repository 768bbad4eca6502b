"""Connects through one mesh gateway: TCP, then native TLS with SNI and one ALPN name.

Every failure names its hop. If a gateway closes the connection before ServerHello, either it has no route
for the name, or nothing at the end of that route answered.
"""

from collections.abc import Callable

from proconsul.net.buffer import StreamError
from proconsul.net.egress import DIRECT, Egress
from proconsul.net.stream import PushStream
from proconsul.net.tcp import ConnectError, TcpStream
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsAlpnError, TlsEofError, TlsError
from proconsul.rpc.dialer import DialStage, HopError

UNACKED_S_MAX = 8.0
"""If a gateway does not acknowledge data for this long, the connection is closed and another is tried."""


class GatewayTraffic:
    """Counts the bytes that this server exchanges through gateways. Two threads use it."""

    def __init__(self) -> None:
        self._open: set[TcpStream] = set()
        self._sent = self._received = 0

    def follow(self, stream: TcpStream) -> None:
        """Counts the bytes of this connection."""
        self._open.add(stream)
        ended = stream.on_lost

        def lost() -> None:
            self._open.discard(stream)
            self._sent += stream.bytes_sent
            self._received += stream.bytes_received
            if ended is not None:
                ended()

        stream.on_lost = lost

    @property
    def connections(self) -> int:
        """The number of open connections to gateways."""
        return len(self._open)

    @property
    def sent(self) -> int:
        """Bytes sent, including TLS."""
        return self._sent + sum(s.bytes_sent for s in list(self._open))

    @property
    def received(self) -> int:
        """Bytes received, including TLS."""
        return self._received + sum(s.bytes_received for s in list(self._open))


class GatewayConnect:
    """The `TlsConnect` of a `FederationDialer`."""

    def __init__(
        self,
        tls: TlsContexts,
        traffic: GatewayTraffic,
        on_connect: Callable[[tuple[str, int], str], None] | None = None,
        egress: Egress = DIRECT,
    ) -> None:
        """`on_connect(gateway, local IP address)` is called before each handshake, in the dialling thread."""
        self._tls = tls
        self._traffic = traffic
        self._on_connect = on_connect
        self._egress = egress

    async def __call__(
        self, gateway: tuple[str, int], server_name: str, alpn: str, deadline: float
    ) -> PushStream:
        """Returns a verified stream. Raises `HopError` without datacenter, which the dialer adds."""
        try:
            raw = await self._egress.connect(gateway, deadline, UNACKED_S_MAX)
        except ConnectError as error:
            raise HopError(DialStage.DIAL, "", str(error)) from error
        self._traffic.follow(raw)
        if self._on_connect is not None and (local := raw.transport.get_extra_info("sockname")):
            self._on_connect(gateway, local[0])
        try:
            return await client_handshake(
                raw,
                self._tls.client(verify=True, alpn=alpn),
                deadline=deadline,
                server_name=server_name,
                needed_name=server_name,
                alpn=alpn,
            )
        except StreamError as error:
            raise HopError(_hop(error), "", f"{server_name}: {_explain(error)}") from error
        except ValueError as error:
            raw.abort()
            reason = f"{server_name!r} cannot be a server name (SNI): {error}"
            raise HopError(DialStage.SNI, "", reason) from error


def _hop(error: StreamError) -> DialStage:
    if isinstance(error, TlsEofError) and error.before_server_hello:
        return DialStage.SNI
    if isinstance(error, TlsAlpnError):
        return DialStage.ALPN
    return DialStage.TLS if isinstance(error, TlsError) else DialStage.DIAL


def _explain(error: StreamError) -> str:
    if isinstance(error, TlsEofError) and error.before_server_hello:
        return (
            "the gateway closed the connection before any answer: it does not route this name, "
            "or it could not reach the server"
        )
    return str(error)
