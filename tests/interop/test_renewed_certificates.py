"""After a reload every port and dialler of an agent shows the renewed certificate, and the log says so."""

import shutil
import socket
import ssl
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, Agents, ready, until
from tests.support.certs import CertificateFiles, TestAuthority

pytestmark = pytest.mark.ci


def _shown(address: str, port: int, files: CertificateFiles) -> str:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(files.certificate, files.key)
    context.set_alpn_protocols(["consul/rpc-multi", "http/1.1"])
    with (
        socket.create_connection((address, port), 5) as plain,
        context.wrap_socket(plain) as connection,
    ):
        der = connection.getpeercert(binary_form=True)
    assert der is not None
    return ssl.DER_cert_to_PEM_cert(der)


def test_all_ports_show_it(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    files = authority.server("s1", "dc1")
    renewed = authority.server("renewed", "dc1")
    before, after = (Path(pair.certificate).read_text() for pair in (files, renewed))
    agents = Agents(tmp_path / "agents")
    try:
        agent = agents.server(
            OURS, "s1", ca_file=files.ca, cert_file=files.certificate, key_file=files.key,
            verify_outgoing=True, ports={"dns": -1, "https": 8501},
        )  # fmt: skip
        ready(agent)
        until(lambda: "certificate in use: use=gRPC" in agent.log())
        assert [_shown(agent.address, port, renewed) for port in (8300, 8501)] == [before] * 2
        for old, new in ((files.certificate, renewed.certificate), (files.key, renewed.key)):
            shutil.copy(new, old)
        assert agent.cli(OURS, "reload")[0] == 0
        assert [_shown(agent.address, port, renewed) for port in (8300, 8501, 8503)] == [after] * 3
        until(lambda: agent.log().count("certificate in use: ") >= 6)
        for use in ("agent TLS", "HTTPS", "gRPC"):
            lines = [x for x in agent.log().splitlines() if f"certificate in use: use={use}" in x]
            assert len(lines) == 2, lines
            assert "CN=renewed.server.dc1.consul" in lines[1], lines
        until(lambda: ".agent.tls.cert.expiry" in str(agent.get("/v1/agent/metrics")["Gauges"]))
    finally:
        agents.close()


def _presented(listener: socket.socket, files: CertificateFiles) -> str:
    """Accepts one connection, and returns the certificate of the dialler."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(files.certificate, files.key)
    listener.settimeout(1)
    with listener.accept()[0] as plain:
        plain.settimeout(5)
        if plain.recv(1, socket.MSG_PEEK) == b"\x03":  # RPC announces TLS with this byte.
            plain.recv(1)
        with context.wrap_socket(plain, server_side=True) as connection:
            der = connection.getpeercert(binary_form=True)
    assert der is not None
    return ssl.DER_cert_to_PEM_cert(der)


def test_calls_to_servers_and_checks_present_it(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    files, renewed, peer = (authority.server(name, "dc1") for name in ("c1", "renewed", "s1"))
    before, after = (Path(pair.certificate).read_text() for pair in (files, renewed))
    with (
        closing(Agents(tmp_path / "agents")) as agents,
        socket.create_server(("127.0.0.1", 0)) as checked,
    ):
        server = agents.server(
            OURS, "s1", ca_file=peer.ca, cert_file=peer.certificate, key_file=peer.key
        )
        url = f"https://127.0.0.1:{checked.getsockname()[1]}"
        client = agents.client(
            OURS, "c1", server, ca_file=files.ca, cert_file=files.certificate, key_file=files.key,
            verify_outgoing=True, enable_agent_tls_for_checks=True,
            gossip_lan={"suspicion_mult": 100},  # The test takes the place of the server below.
        )  # fmt: skip
        check = {"Name": "web", "HTTP": url, "Interval": "1s", "TLSSkipVerify": True}
        ready(client).put("/v1/agent/check/register", check)
        until(lambda: _presented(checked, peer) == before)
        shutil.copy(renewed.certificate, files.certificate)
        shutil.copy(renewed.key, files.key)
        client.put("/v1/agent/reload")
        until(lambda: _presented(checked, peer) == after)
        server.stop()
        with socket.create_server((server.address, 8300)) as listener:

            def presented_by_a_call() -> str:
                with suppress(TimeoutError):
                    client.request("GET", "/v1/kv/a", timeout=0.2)
                return _presented(listener, peer)

            assert until(presented_by_a_call) == after


def test_the_dialler_through_gateways_presents_it(tmp_path: Path) -> None:
    """A gateway only passes bytes on, so the test responds in its place as a server of the primary."""
    authority = TestAuthority(tmp_path)
    files = authority.server("s2", "dc2")
    renewed = authority.server("renewed", "dc2")
    peer = authority.server("s1", "dc1")
    before, after = (Path(pair.certificate).read_text() for pair in (files, renewed))
    with (
        closing(Agents(tmp_path / "agents")) as agents,
        socket.create_server(("127.0.0.1", 0)) as gateway,
    ):
        server = agents.server(
            OURS, "s2", datacenter="dc2", primary_datacenter="dc1",
            primary_gateways=[f"127.0.0.1:{gateway.getsockname()[1]}"],
            connect={"enabled": True, "enable_mesh_gateway_wan_federation": True},
            ca_file=files.ca, cert_file=files.certificate, key_file=files.key,
            verify_incoming_rpc=True, verify_outgoing=True, verify_server_hostname=True,
        )  # fmt: skip
        assert until(lambda: _presented(gateway, peer)) == before
        until(server.members)
        shutil.copy(renewed.certificate, files.certificate)
        shutil.copy(renewed.key, files.key)
        server.put("/v1/agent/reload")
        until(lambda: _presented(gateway, peer) == after)
