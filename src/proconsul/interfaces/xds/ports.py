"""The ports on which gRPC listens, and the renewal of their certificate.

gRPC can ask a callback for the certificate of each handshake. That is not used: the callback needs the
interpreter, so a flood of handshakes would delay the event loop, and gRPC crashes if the certificate changes
while another handshake begins. Instead, a new gRPC server takes the ports over, and the old one keeps its
streams until they end.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import Any

import grpc
import grpc.aio

from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError

PemPair = tuple[bytes, bytes]
"""A certificate chain and its key, in PEM."""

FREE_S_MAX = 2.0
"""How long an old server may take to close its listeners. It usually takes a millisecond."""
_LOOK_S = 0.005
"""The pause between two tests whether the ports are free."""
_UNTIL_STREAMS_END_S = 1e8
"""A grace period that never ends in practice. Without one, gRPC would abort the streams."""
_TRIAL_BIND = "localhost:0"


class GrpcPorts:
    """Listens on a group of addresses, either all with TLS or all without."""

    def __init__(
        self, binds: Sequence[str], handler: Any, options: Sequence[tuple[str, int]]
    ) -> None:
        """`binds` are `host:port`, `[v6]:port` or `unix:/path`. Port 0 takes a free one."""
        self._binds, self._handler, self._options = list(binds), handler, options
        self._server: grpc.aio.Server | None = None
        self._certificate: PemPair | None = None
        self._retired: set[grpc.aio.Server] = set()
        self._scope = TaskScope("xds/ports")
        self.numbers: list[int] = []
        """The bound ports, in the order of `binds`."""

    async def open(self, certificate: PemPair | None) -> None:
        """Starts listening, or replaces the certificate for new connections.

        Raises `ProconsulError` if an address is not free, or if gRPC cannot use the certificate. In the
        second case the previous certificate stays in use.
        """
        if not self._binds or (self._server is not None and certificate == self._certificate):
            return
        if certificate is not None:
            await _require_usable(certificate)
        if self._server is not None:
            await self._retire(self._server)
        server = grpc.aio.server(handlers=(self._handler,), options=self._options)
        try:
            self.numbers = [_bind(server, bind, certificate) for bind in self._binds]
        except ProconsulError:
            await _discard(server)  # noqa: ASYNC120 - if this is cancelled, nobody needs the reason
            raise
        self._binds = [
            f"{bind[:-1]}{number}" if bind.endswith(":0") else bind
            for bind, number in zip(self._binds, self.numbers, strict=True)
        ]
        self._server, self._certificate = server, certificate
        await server.start()

    async def close(self, grace_s: float) -> None:
        """Closes the listeners, and all streams after `grace_s`."""
        servers, self._server = [*filter(None, [self._server]), *self._retired], None
        for server in servers:
            await server.stop(grace_s)
        await self._scope.aclose()

    async def _retire(self, server: grpc.aio.Server) -> None:
        """Closes the listeners of `server`. It ends with its last stream."""
        self._server = None
        self._retired.add(server)
        ending = self._scope.spawn("retired", server.stop(_UNTIL_STREAMS_END_S))
        ending.add_done_callback(lambda _: self._retired.discard(server))
        # gRPC does not report when its listeners are closed.
        for _ in range(round(FREE_S_MAX / _LOOK_S)):
            await asyncio.sleep(_LOOK_S)
            if all(map(_is_free, self._binds)):
                return


async def _require_usable(certificate: PemPair) -> None:
    """Tries the certificate on a port of its own. gRPC accepts fewer types of keys than `ssl` does."""
    trial = grpc.aio.server()
    try:
        if _can_bind(trial, certificate):
            return
        # gRPC reports both causes with the same error, so a port without TLS tells them apart.
        if _can_bind(trial, None):
            raise ProconsulError(
                "gRPC cannot use the certificate of cert_file and key_file; use an ECDSA key or an"
                " ordinary RSA key"
            )
        raise ProconsulError(
            f"cannot listen on {_TRIAL_BIND} to try the certificate for gRPC; bring up the loopback"
            " interface, and make sure that the name localhost resolves to it"
        )
    finally:
        await _discard(trial)  # noqa: ASYNC102 - if this is cancelled, the agent is stopping


def _can_bind(trial: grpc.aio.Server, certificate: PemPair | None) -> bool:
    try:
        _bind(trial, _TRIAL_BIND, certificate)
    except ProconsulError:
        return False
    return True


async def _discard(server: grpc.aio.Server) -> None:
    """Frees the ports of a server that has not started. gRPC closes them only after a start."""
    await server.start()
    await server.stop(None)


def _bind(server: grpc.aio.Server, bind: str, certificate: PemPair | None) -> int:
    try:
        if certificate is None:
            return server.add_insecure_port(bind)
        chain, key = certificate
        return server.add_secure_port(bind, grpc.ssl_server_credentials([(key, chain)]))
    except RuntimeError as error:
        raise ProconsulError(
            f"cannot serve gRPC on {bind}: {error}; see ports.grpc and addresses.grpc"
        ) from error


def _is_free(bind: str) -> bool:
    host, _, port = bind.rpartition(":")
    if host == "unix":
        return True
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host.strip("[]"), int(port)))
        except OSError:
            return False
    return True
