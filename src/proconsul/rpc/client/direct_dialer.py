"""Connects directly to servers: in plain text, or in TLS that a type byte announces.

Follows `ConnPool.dial` in Consul's agent/pool. `federation.transport.dialer` adds the route through gateways.
"""

from proconsul.domain.federation.server_names import server_name
from proconsul.net.buffer import StreamError
from proconsul.net.stream import PushStream
from proconsul.net.tcp import ConnectError, connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsError
from proconsul.rpc.dialer import TYPE_BYTE_TLS, Destination, DialStage, HopError, Purpose
from proconsul.util import defaults
from proconsul.util.address import host_port


class DirectDialer:
    """A `Dialer` that connects to the address of the server itself.

    With `verify_outgoing`, connections use TLS. With `verify_server_hostname`, the server's
    certificate must be valid for `server.<datacenter>.<domain>`.
    """

    def __init__(
        self,
        tls: TlsContexts | None = None,
        domain: str = defaults.DOMAIN,
        source: str | None = None,
    ) -> None:
        """`source` is the IP address to dial from."""
        self._tls = tls
        self._domain = domain
        self._source = source

    async def connect(self, to: Destination, deadline: float) -> PushStream:
        """Opens a TCP connection without TLS, and sends nothing. Raises `HopError`."""
        return await connect_to_server(to, self._source, deadline)

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        """Connects to the server's address. Raises `HopError`, also for WAN gossip, which needs a gateway."""
        if purpose.type_byte is None and not (purpose.is_introduction and self._tls):
            raise HopError(
                DialStage.RPC, to.datacenter, f"{purpose.alpn} exists through mesh gateways only"
            )
        stream = await self.connect(to, deadline)
        try:
            if purpose.type_byte is None:
                return await self._native_tls(stream, to, purpose.alpn, deadline)
            stream = await self._start_tls(stream, to, deadline)
            await stream.write(bytes((purpose.type_byte,)))
        except TlsError as error:
            raise HopError(DialStage.TLS, to.datacenter, f"{_name(to)}: {error}") from error
        except StreamError as error:
            raise HopError(DialStage.DIAL, to.datacenter, f"{_name(to)}: {error}") from error
        except ValueError as error:
            stream.abort()
            reason = f"{_name(to)}: its datacenter cannot be part of a server name: {error}"
            raise HopError(DialStage.TLS, to.datacenter, reason) from error
        except BaseException:
            stream.abort()
            raise
        return stream

    async def _native_tls(
        self, stream: PushStream, to: Destination, alpn: str, deadline: float
    ) -> PushStream:
        assert self._tls is not None
        name = server_name(to.datacenter, self._domain)
        context = self._tls.client(verify=True, alpn=alpn)
        return await client_handshake(
            stream, context, deadline=deadline, server_name=name, needed_name=name, alpn=alpn
        )

    async def _start_tls(self, stream: PushStream, to: Destination, deadline: float) -> PushStream:
        tls = self._tls
        if tls is None or not tls.config.use_tls:
            return stream
        await stream.write(bytes((TYPE_BYTE_TLS,)))
        name = server_name(to.datacenter, self._domain)
        needed = name if tls.config.verify_server_hostname else None
        return await client_handshake(
            stream,
            tls.client(verify=tls.config.verify_outgoing),
            deadline=deadline,
            server_name=name,
            needed_name=needed,
        )


async def connect_to_server(to: Destination, source: str | None, deadline: float) -> PushStream:
    """Opens a TCP connection from the IP address `source`, or from any. Raises `HopError`."""
    try:
        return await connect(to.address, deadline, (source, 0) if source else None)
    except ConnectError as error:
        raise HopError(DialStage.DIAL, to.datacenter, str(error)) from error


def _name(to: Destination) -> str:
    return f"server {to.node} ({host_port(to.address)})"
