"""An attacker with a machine's key and a stolen token, who calls every method and tries every protocol.

It dials the server port itself, and so reaches more than any gateway routes.
"""

import asyncio
import random
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from proconsul.domain.base import decode, encode
from proconsul.domain.federation.sync import ChangesResponse, UnitChangesRequest
from proconsul.domain.operator.types import SnapshotRequest
from proconsul.net import tcp, trust
from proconsul.net.stream import PushStream
from proconsul.net.tls import client_handshake
from proconsul.rpc import snapshot_stream
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import TYPE_BYTE_TLS, TYPE_BYTE_TLS_INSECURE, Destination, Purpose
from proconsul.rpc.grpc.call import TOKEN_KEY, GrpcError
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.rpc.methods import METHODS, REPLICATION_CHANGES
from proconsul.rpc.table import Method
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.server.grpc.services import GrpcServices
from proconsul.util import defaults
from proconsul.util.errors import ProconsulError, RemoteError
from tests.support.simulation.hostile_requests import (
    UNITS,
    RequestGenerator,
    request_for_all,
    targets_at,
)
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

CALL_S = 2.0


@dataclass(frozen=True)
class Attempt:
    """`received` is the body of the response, or the text of the error."""

    name: str
    received: bytes
    error: Exception | None = None


class BranchAttacker:
    """Its methods raise nothing if they are refused. They need a server that runs."""

    def __init__(self, machine: Machine, token: str, seed: int = 0) -> None:
        self.identity = (machine.data / defaults.AGENT_CERT_FILE).read_text()
        """The certificate chain, followed by its key."""
        self.datacenter = machine.datacenter
        self.token = token
        self.purpose = Purpose.RPC_MULTI
        """The protocol of its calls."""
        self.type_byte: int | None = None
        """The byte before the TLS handshake. Without one, ALPN names the protocol."""
        self._rng = random.Random(seed)

    def call(self, server: Machine, method: Method, request: Any) -> Attempt:
        return self.send(server, [(method.name, encode(request))])[0]

    def sweep(
        self,
        server: Machine,
        datacenter: str,
        methods: Iterable[Method] | None = None,
        variants: int = 8,
    ) -> list[Attempt]:
        """Sends a plain request of each method, and random ones of those that a branch may call."""
        targets = targets_at(server, self.token, self.datacenter)
        methods = list(METHODS.values() if methods is None else methods)
        if REPLICATION_CHANGES in methods:
            known = [self.request_for_rows(server, kinds).known for kinds in UNITS]
            targets["UnitChangesRequest.known"] = known
        generator = RequestGenerator(targets, self.identity, self._rng)
        calls = [
            (method.name, encode(generator.request(method, datacenter, is_plain=not number)))
            for method in methods
            for number in range(1 + variants * bool(method.branch))
        ]
        return self.send(server, calls)

    def request_for_rows(self, server: Machine, kinds: list[str]) -> UnitChangesRequest:
        """Asks for the digests of its view, and returns the request that gets all its rows."""
        request = request_for_all(self.datacenter, kinds, self.token)
        attempt = self.call(server, REPLICATION_CHANGES, request)
        earlier = None if attempt.error else decode(attempt.received, ChangesResponse)
        return request_for_all(self.datacenter, kinds, self.token, earlier)

    def send(self, server: Machine, calls: list[tuple[str, bytes]]) -> list[Attempt]:
        """Sends (method, body) in order. It stops if the server does not accept the connection."""
        return server.wait(self._send(server, calls), CALL_S * (len(calls) + 1))

    async def _send(self, server: Machine, calls: list[tuple[str, bytes]]) -> list[Attempt]:
        attempts = []
        stream = None
        for name, body in calls:
            is_new = stream is None
            try:
                async with asyncio.timeout(CALL_S):
                    stream = stream or await self.open(server)
                    attempts.append(Attempt(name, await stream.call(name, body)))
            except (ProconsulError, TimeoutError) as error:
                attempts.append(Attempt(name, str(error).encode(), error))
                if not isinstance(error, RemoteError):
                    if is_new and not (stream and isinstance(error, TimeoutError)):
                        break
                    stream = None
            if self.purpose is Purpose.ENROLMENT:
                stream = None
        return attempts

    async def open(self, server: Machine) -> RpcClientStream[Any]:
        """Returns a stream for calls on a new connection."""
        stream = await self.dial(_destination(server), self.purpose, _deadline())
        if self.purpose is Purpose.RPC_MULTI:
            return RpcClientStream(await YamuxSession(stream, client=True).open_stream())
        return RpcClientStream(stream)

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        context = trust.client_context(verify=False)
        trust.load_pair(context, self.identity, self.identity)
        plain = await tcp.connect(to.address, deadline)
        if self.type_byte is None:
            context.set_alpn_protocols([purpose.alpn])
        else:
            await plain.write(bytes([self.type_byte]))
        stream = await client_handshake(plain, context, deadline=deadline)
        if self.type_byte == TYPE_BYTE_TLS:
            await stream.write(bytes([purpose.type_byte]))
        return stream

    def open_protocols(self, server: Machine) -> set[Purpose]:
        """Returns the protocols in which the server waits for a first message, or sends one."""
        assert self.type_byte != TYPE_BYTE_TLS_INSECURE

        async def is_open(purpose: Purpose) -> bool:
            with suppress(ProconsulError, TimeoutError):
                stream = await self.dial(_destination(server), purpose, _deadline())
                with suppress(TimeoutError):
                    return bool(await asyncio.wait_for(stream.read(), 0.5))
                return True
            return False

        possible = (p for p in Purpose if self.type_byte is None or p.type_byte is not None)
        return {purpose for purpose in possible if server.wait(is_open(purpose))}

    def snapshot(self, server: Machine) -> bytes:
        """Returns the archive, or b""."""

        async def save() -> bytes:
            request = SnapshotRequest(datacenter=server.datacenter, token=self.token)
            with suppress(ProconsulError):
                _, archive = await snapshot_stream.call(
                    self, _destination(server), request, snapshot_stream.nothing(), _deadline()
                )
                return b"".join([chunk async for chunk in archive])
            return b""

        return server.wait(save())

    def grpc_methods(self, server: Machine) -> dict[str, bool]:
        """Returns for each gRPC method of the server port whether a call reaches it."""
        port = server_of(server).port
        features = server.wait(port._feature_methods(), unit="agent")
        paths = GrpcServices(*port._grpc_parts, features)._router._methods

        async def is_reached(path: str) -> bool:
            with suppress(ProconsulError):
                stream = await self.dial(_destination(server), Purpose.RPC_GRPC, _deadline())
                async with GrpcClient(stream, "consul") as client:
                    with (
                        suppress(GrpcError, TimeoutError),
                        client.call(path, {TOKEN_KEY: self.token}) as call,
                    ):
                        await asyncio.wait_for(call.unary(b"", 1 << 20), CALL_S)
                    return True
            return False

        return {path: server.wait(is_reached(path)) for path in paths}


def _destination(server: Machine) -> Destination:
    return Destination(server.datacenter, server.name, (server.address, 8300))


def _deadline() -> float:
    return asyncio.get_running_loop().time() + CALL_S
