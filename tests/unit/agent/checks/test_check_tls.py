"""HTTP checks over TLS, with the system's authorities or the agent's own certificates."""

import asyncio
import ssl
import threading
from pathlib import Path

import pytest

from proconsul.agent.checks.probes import AgentTls, Probes
from proconsul.domain.catalog.types import CRITICAL, PASSING
from proconsul.net.tls_config import TlsConfig, TlsContexts
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.services_support import check_spec


async def _response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi")
    await writer.drain()
    writer.close()


async def probe(
    site: CertificateFiles, tls: AgentTls | None, *, skip: bool = False
) -> tuple[str, str]:
    """One look at a site that demands a client certificate of its CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(site.certificate, site.key)
    context.load_verify_locations(site.ca)
    context.verify_mode = ssl.CERT_REQUIRED if tls else ssl.CERT_NONE
    async with await asyncio.start_server(_response, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        url = f"https://127.0.0.1:{port}/"
        spec = check_spec("c", http=url, interval_s=1, tls_skip_verify=skip, timeout_s=5)
        return await Probes(tls).probe(spec)


def agent_tls(files: CertificateFiles, server_name: str) -> AgentTls:
    contexts = TlsContexts(
        TlsConfig(ca_file=files.ca, cert_file=files.certificate, key_file=files.key)
    )
    return AgentTls(contexts.for_checks, server_name)


async def test_the_systems_authorities_unless_verification_is_skipped(tmp_path: Path) -> None:
    site = TestAuthority(tmp_path).issue("site", ["site"])
    status, output = await probe(site, None)
    assert status == CRITICAL
    assert "certificate verify failed" in output
    status, output = await probe(site, None, skip=True)
    assert (status, output.endswith("200 OK Output: hi")) == (PASSING, True)


@pytest.mark.parametrize(
    ("name", "skip", "status"),
    [("node1", False, PASSING), ("node2", False, CRITICAL), ("node2", True, PASSING)],
)
async def test_the_agents_own_certificates(
    tmp_path: Path, name: str, skip: bool, status: str
) -> None:
    site = TestAuthority(tmp_path).issue("site", ["node1"])
    assert (await probe(site, agent_tls(site, name), skip=skip))[0] == status


async def test_the_handshake_of_a_check_is_not_computed_on_the_agents_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: set[threading.Thread] = set()
    shake = ssl.SSLObject.do_handshake

    def noted(connection: ssl.SSLObject) -> None:
        if not connection.server_side:
            threads.add(threading.current_thread())
        shake(connection)

    monkeypatch.setattr(ssl.SSLObject, "do_handshake", noted)
    assert (await probe(TestAuthority(tmp_path).issue("site", ["site"]), None, skip=True))[
        0
    ] == PASSING
    assert threads
    assert threading.current_thread() not in threads
