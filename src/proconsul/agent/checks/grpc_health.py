"""Asks a gRPC service for its health (`grpc.health.v1`). Follows `agent/checks/grpc.go`."""

import asyncio
import ssl
from contextlib import aclosing
from functools import partial
from urllib.parse import unquote

from proconsul.agent.checks.network import ProbeError
from proconsul.net.http2_client import exchange
from proconsul.net.outbound import converse
from proconsul.proto import health_pb2, parse, valid_utf8
from proconsul.rpc.grpc.call import PREFIX_BYTES, frame
from proconsul.util.address import parse_target
from proconsul.util.errors import WireError

RESPONSE_BYTES_MAX = 32 * 1024
_CODES = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
    "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange",
    "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
)  # fmt: skip


async def probe(
    target: str, timeout_s: float, tls: ssl.SSLContext | None = None, server_name: str = ""
) -> None:
    """Asks `host:port[/service]` once. Raises `ProbeError` unless the service is serving.

    `tls` must offer `h2`. With `server_name`, the certificate must be for that name instead of the host.
    """
    address, _, service = target.partition("/")
    host, port = parse_target(f"localhost{address}" if address.startswith(":") else address)
    headers = {
        ":method": "POST",
        ":scheme": "https" if tls else "http",
        ":authority": server_name if tls and server_name else address,
        ":path": "/grpc.health.v1.Health/Check",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    request = health_pb2.CheckRequest(service=valid_utf8(service))
    call = partial(_call, headers, request.SerializeToString())
    try:
        async with asyncio.timeout(timeout_s):
            response = await converse(
                host=host, port=port, tls=tls, server_name=server_name, exchange=call
            )
        status = parse(health_pb2.CheckResponse, response).status
    except WireError as error:
        raise _error("Internal", str(error)) from error
    except TimeoutError:
        raise _error("DeadlineExceeded", "context deadline exceeded") from None
    except (OSError, ValueError) as error:
        raise _error("Unavailable", f"connection error: {error}") from error
    if status != health_pb2.SERVING:
        names = {number: name for name, number in health_pb2.ServingStatus.items()}
        raise ProbeError(f"gRPC {target} serving status: {names.get(status, 'UNKNOWN')}")


async def _call(
    headers: dict[str, str],
    request: bytes,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> bytes:
    fields = [(name.encode(), value.encode()) for name, value in headers.items()]
    body = b""
    metadata: dict[bytes, bytes] = {}
    async with aclosing(exchange(reader, writer, fields, frame(request))) as parts:
        async for part in parts:
            if isinstance(part, dict):
                metadata |= part
            elif len(body := body + part) > RESPONSE_BYTES_MAX:
                raise _error(
                    "ResourceExhausted", f"the response is longer than {RESPONSE_BYTES_MAX} bytes"
                )
    _require_success(metadata)
    return body[PREFIX_BYTES:]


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
