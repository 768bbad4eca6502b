"""All clients match names as Go does, with sockets and with event loops."""

import asyncio
import socket
import ssl
from contextlib import nullcontext
from pathlib import Path

import pytest

from proconsul.agent.checks.network import ProbeError, tcp_probe
from proconsul.net import trust
from tests.support.certs import TestAuthority


@pytest.mark.parametrize(
    ("host", "offered", "is_valid"),
    [
        ("my_app.service.consul", "*.service.consul", True),
        ("v1.my_app.service.consul", "*.my_app.service.consul", True),
        ("My_App.service.consul", "my_app.SERVICE.consul", True),
        ("web.internal", "*.internal", True),
        ("127.0.0.1", "127.0.0.1", True),
        ("fd00::a", "fd00::a", True),
        ("v1.my_app.service.consul", "*.service.consul", False),
        ("service.consul", "*.service.consul", False),
        ("my_app.service.consul", "my*.service.consul", False),
        ("my_app.service.consul", "my-app.service.consul", False),
        ("web.consul", "web.consul\0.example", False),
        ("localhost", "*", False),
        ("127.0.0.1", "*.0.0.1", False),
        ("127.0.0.1", "127.0.0.2", False),
    ],
)
async def test_a_handshake_succeeds_only_with_a_matching_name(
    tmp_path: Path, host: str, offered: str, is_valid: bool
) -> None:
    files = TestAuthority(tmp_path).issue("peer", [offered])
    serving = trust.server_context((), verify=False)
    serving.load_cert_chain(files.certificate, files.key)
    context = trust.client_context(trust.read_authorities(files.ca))

    def dial(port: int) -> None:
        with socket.create_connection(("127.0.0.1", port)) as plain:
            context.wrap_socket(plain, server_hostname=host).close()

    server = await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=serving
    )
    async with server:
        port = server.sockets[0].getsockname()[1]
        with nullcontext() if is_valid else pytest.raises(ProbeError, match="not valid for"):
            await tcp_probe("127.0.0.1", port, 10, context, host)
        with nullcontext() if is_valid else pytest.raises(ssl.SSLError, match="not valid for"):
            await asyncio.to_thread(dial, port)
