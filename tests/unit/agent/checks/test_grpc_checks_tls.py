"""gRPC checks over TLS: whom they trust."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from proconsul.agent.checks.grpc_health import probe
from proconsul.agent.checks.network import ProbeError
from proconsul.net.outbound import tls_context
from proconsul.net.tls_config import TlsConfig, TlsContexts
from tests.support.certs import TestAuthority

SERVING = b"\x08\x01"


async def _serving(_request: bytes, _context: object) -> bytes:
    return SERVING


async def test_a_site_needs_a_trusted_ca_unless_verification_is_skipped(tmp_path: Path) -> None:
    site = TestAuthority(tmp_path).issue("site", ["site.example"])
    own = TlsContexts(TlsConfig(ca_file=site.ca)).for_checks(True, "h2")
    pair = Path(site.key).read_bytes(), Path(site.certificate).read_bytes()
    handler = grpc.method_handlers_generic_handler(
        "grpc.health.v1.Health", {"Check": grpc.unary_unary_rpc_method_handler(_serving)}
    )
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((handler,))
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    await server.start()
    try:
        with pytest.raises(ProbeError, match=r"Unavailable|DeadlineExceeded"):
            await probe(f"127.0.0.1:{port}", 2.0, await tls_context(False, "h2"))
        await probe(f"127.0.0.1:{port}", 5.0, await tls_context(True, "h2"))
        await probe(f"127.0.0.1:{port}", 5.0, own, "site.example.")
    finally:
        await server.stop(None)


async def test_a_silent_port_occupies_no_thread_of_the_agent() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        with pytest.raises(ProbeError, match="DeadlineExceeded"):
            await probe(f"127.0.0.1:{port}", 0.05, await tls_context(True, "h2"))
        try:
            await asyncio.wait_for(asyncio.to_thread(int), 10)
        finally:
            silent.close()
