"""RPC without a client certificate: for the first one (AutoEncrypt), or to replace an outdated one.

Type byte 7 begins such a connection. TLS follows, and inside it net/rpc for a single call. Follows
`rpcInsecure` in agent/pool and `handleInsecureConn` in agent/consul/rpc.go.
"""

import asyncio
import ssl

from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.server_names import server_name
from proconsul.net.buffer import StreamError
from proconsul.net.stream import PeerInfo, PushStream
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsError
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.direct_dialer import connect_to_server
from proconsul.rpc.dialer import TYPE_BYTE_TLS_INSECURE, Destination, DialStage, HopError
from proconsul.rpc.methods import policy_of
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.table import Access

REQUEST_BYTES_MAX = 64 * 1024
"""Callers are not authenticated yet, and a signing request with a token needs only a few KB."""
RESPONSE_BYTES_MAX = 4 * 1024 * 1024


def only_insecure(dispatch: Dispatch) -> Dispatch:
    """Restricts `dispatch` to the methods that are allowed without a certificate."""

    async def limited(method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        if policy_of(method).access is not Access.INSECURE:
            raise UnknownMethodError(f"service {method}")
        return await dispatch(method, body, peer)

    return limited


class InsecureCaller:
    """Calls servers by address, over TLS. Their certificates are verified if a CA is known."""

    def __init__(self, tls: TlsContexts, domain: str, source: str | None) -> None:
        """`source` is the IP address to dial from."""
        self._tls = tls
        self._domain = domain
        self._source = source

    async def call(self, to: Destination, method: str, body: bytes, deadline: float) -> bytes:
        """Returns the body of the response.

        Raises `HopError`, `RemoteError`, `TransportError` or `TimeoutError`.
        """
        context = self._tls.client(verify=self._tls.config.has_ca)
        return (await self.call_with(context, to=to, method=method, body=body, deadline=deadline))[
            0
        ]

    async def call_with(
        self, context: ssl.SSLContext, to: Destination, method: str, body: bytes, deadline: float
    ) -> tuple[bytes, PeerInfo]:
        """Returns the body of the response, and its sender as `context` has verified it."""
        stream = await connect_to_server(to, self._source, deadline)
        try:
            secure = await self._start_tls(stream, context, to, deadline)
            async with asyncio.timeout_at(deadline):
                return await RpcClientStream(secure, RESPONSE_BYTES_MAX).call(
                    method, body
                ), secure.peer
        except TlsError as error:
            raise HopError(DialStage.TLS, to.datacenter, str(error)) from error
        except StreamError as error:
            raise HopError(DialStage.DIAL, to.datacenter, str(error)) from error
        finally:
            stream.abort()

    async def _start_tls(
        self, stream: PushStream, context: ssl.SSLContext, to: Destination, deadline: float
    ) -> PushStream:
        await stream.write(bytes((TYPE_BYTE_TLS_INSECURE,)))
        config = self._tls.config
        name = server_name(to.datacenter, self._domain)
        return await client_handshake(
            stream,
            context,
            deadline=deadline,
            server_name=name,
            needed_name=name if config.verify_server_hostname else None,
        )
