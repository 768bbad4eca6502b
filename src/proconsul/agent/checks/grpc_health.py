"""Asks a gRPC service for its health (`grpc.health.v1`). Follows `agent/checks/grpc.go`.

It uses `h2` and not grpcio, so that these checks have the same TLS as all others.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import aclosing
from functools import partial
from urllib.parse import unquote

from proconsul.agent.checks.network import ProbeError
from proconsul.net.http2_client import exchange
from proconsul.net.outbound import converse
from proconsul.rpc.grpc.session import frame
from proconsul.util.address import parse_host_port
from proconsul.wire.protobuf import field

RESPONSE_BYTES_MAX = 32 * 1024
_CODES = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
    "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange",
    "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
)  # fmt: skip
_STATUSES = {b"\x08\x01": "SERVING", b"\x08\x02": "NOT_SERVING", b"\x08\x03": "SERVICE_UNKNOWN"}
"""The names of the statuses, by the encoding of the response's only field."""


async def probe(
    target: str, timeout_s: float, tls: ssl.SSLContext | None = None, server_name: str = ""
) -> None:
    """Asks `host:port[/service]` once. Raises `ProbeError` unless the service is serving.

    `tls` must offer `h2`. With `server_name`, the certificate must be for that name instead of the host.
    """
    address, _, service = target.partition("/")
    host, port = parse_host_port(f"localhost{address}" if address.startswith(":") else address)
    headers = {
        ":method": "POST",
        ":scheme": "https" if tls else "http",
        ":authority": server_name if tls and server_name else address,
        ":path": "/grpc.health.v1.Health/Check",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    call = partial(_call, headers, field(1, service) if service else b"")
    try:
        async with asyncio.timeout(timeout_s):
            response = await converse(host, port, tls, server_name, call)
    except TimeoutError:
        raise _error("DeadlineExceeded", "context deadline exceeded") from None
    except (OSError, ValueError) as error:
        raise _error("Unavailable", f"connection error: {error}") from error
    if (status := _STATUSES.get(response[:2], "UNKNOWN")) != "SERVING":
        raise ProbeError(f"gRPC {target} serving status: {status}")


async def _call(
    headers: dict[str, str],
    request: bytes,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> bytes:
    fields = [(name.encode(), value.encode()) for name, value in headers.items()]
    body, metadata = b"", dict[bytes, bytes]()
    async with aclosing(exchange(reader, writer, fields, frame(request))) as parts:
        async for part in parts:
            if isinstance(part, dict):
                metadata |= part
            elif len(body := body + part) > RESPONSE_BYTES_MAX:
                raise _error(
                    "ResourceExhausted", f"the response is longer than {RESPONSE_BYTES_MAX} bytes"
                )
    _require_success(metadata)
    return body[len(frame(b"")) :]


def _require_success(metadata: dict[bytes, bytes]) -> None:
    code = metadata.get(b"grpc-status")
    if code is None:
        raise _error(
            "Unknown", f"HTTP status {unquote(metadata.get(b':status', b''))} without a gRPC status"
        )
    if code != b"0":
        name = next((name for n, name in enumerate(_CODES) if b"%d" % n == code), "Unknown")
        raise _error(name, unquote(metadata.get(b"grpc-message", b"")))


def _error(code: str, description: str) -> ProbeError:
    return ProbeError(f"rpc error: code = {code} desc = {description}")
