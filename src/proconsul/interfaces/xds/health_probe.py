"""Asks a gRPC service for its health (`grpc.health.v1`), for checks. Follows `agent/checks/grpc.go`.

The module is here because only this package may import grpc. The agent loads it with its first gRPC check.
"""

from __future__ import annotations

import asyncio
import ssl

import grpc
from google.protobuf.wrappers_pb2 import BytesValue, Int32Value

from proconsul.agent.checks.network import ProbeError
from proconsul.net.outbound import converse, tls_context

_METHOD = "/grpc.health.v1.Health/Check"
_UNHEALTHY = "gRPC application didn't report service healthy"
_SERVING = Int32Value(value=1).SerializeToString()
"""The messages of the health service have one field, so they are encoded like protobuf's wrappers."""


async def probe(
    target: str, timeout_s: float, use_tls: bool, skip_verify: bool, server_name: str = ""
) -> None:
    """Asks `host:port[/service]` once. Raises `ProbeError` unless it answers that it serves.

    If `server_name` is given, the certificate must be for that name instead of the host.
    """
    address, _, service = target.partition("/")
    request = BytesValue(value=service.encode("utf-8", "surrogateescape")).SerializeToString()
    try:
        async with asyncio.timeout(timeout_s):
            channel = await _channel(address, use_tls, skip_verify, server_name)
            async with channel:
                check: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_METHOD)
                response: bytes = await check(request, timeout=timeout_s)
    except TimeoutError:
        raise ProbeError(
            "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
        ) from None
    except grpc.aio.AioRpcError as error:
        code = "".join(word.capitalize() for word in error.code().name.split("_"))
        raise ProbeError(f"rpc error: code = {code} desc = {error.details()}") from error
    except OSError as error:
        raise ProbeError(f"rpc error: code = Unavailable desc = {error}") from error
    if not response.startswith(_SERVING):
        raise ProbeError(_UNHEALTHY)


async def _channel(
    address: str, use_tls: bool, skip_verify: bool, server_name: str
) -> grpc.aio.Channel:
    if not use_tls:
        return grpc.aio.insecure_channel(address)
    roots = None
    options = [("grpc.ssl_target_name_override", server_name)] if server_name else []
    if skip_verify:
        # grpc always verifies, so it is given the certificate that the server shows.
        roots = await _shown_certificate(address)
        # The target chooses how many names there are to parse.
        options = [("grpc.ssl_target_name_override", await asyncio.to_thread(_name_of, roots))]
    return grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(roots), options)


async def _shown_certificate(address: str) -> bytes:
    """Returns the server's certificate in PEM. Raises OSError."""
    host, _, port = address.rpartition(":")

    async def shown(_: object, writer: asyncio.StreamWriter) -> bytes:  # noqa: ASYNC124 - is awaited
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        return ssl.DER_cert_to_PEM_cert(certificate).encode()

    tls = await tls_context(skip_verify=True)
    return await converse(host.strip("[]"), int(port), tls, "", shown)


def _name_of(certificate: bytes) -> str:
    """Returns a name that the certificate is for."""
    from cryptography import x509

    parsed = x509.load_pem_x509_certificate(certificate)
    try:
        names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return "localhost"
    dns = names.get_values_for_type(x509.DNSName)
    return dns[0].replace("*", "x", 1) if dns else "localhost"
