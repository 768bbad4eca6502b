"""A real Envoy gets its configuration by TLS from an agent that has it, with nothing said of it."""

import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.net import trust
from tests.interop.agent_support import OURS, AgentProcess, Agents, until
from tests.interop.envoy_support import envoy_binary
from tests.support.certs import CertificateFiles
from tests.support.tls_shapes import Shape, write_files

pytestmark = [pytest.mark.peer, pytest.mark.ci]


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    """The CA file has only the issuing CA, and comments that are not UTF-8."""
    written = write_files(Shape(depth=1, trusted="issuer", text="comments"), tmp_path)
    return CertificateFiles(ca=written.ca_file, certificate=written.cert_file, key=written.key_file)


@pytest.fixture
def agent(tmp_path: Path, files: CertificateFiles) -> Iterator[AgentProcess]:
    agents = Agents(tmp_path / "agents")
    try:
        yield agents.server(
            OURS, "s1", ports={"dns": -1, "https": 8501}, connect={"enabled": True},
            ca_file=files.ca, cert_file=files.certificate, key_file=files.key,
            tls={"grpc": {"verify_incoming": True}},
        )  # fmt: skip
    finally:
        agents.close()


def test_connect_envoy_finds_the_agents_tls(
    agent: AgentProcess, files: CertificateFiles, tmp_path: Path
) -> None:
    until(agent.leader)
    port = free_port(agent.address)
    env = {k: v for k, v in os.environ.items() if not k.startswith("CONSUL_")}
    env |= {"CONSUL_HTTP_ADDR": f"{agent.address}:8500", "CONSUL_CACERT": files.ca}
    env |= {"CONSUL_CLIENT_CERT": files.certificate, "CONSUL_CLIENT_KEY": files.key}
    argv = [
        *(*OURS, "connect", "envoy", "-gateway=mesh", "-register"),
        *("-address", f"{agent.address}:{port}", "-envoy-binary", envoy_binary()),
        *("-admin-bind", f"{agent.address}:{free_port(agent.address)}"),
        *("--", "--concurrency", "1", "-l", "error"),
    ]
    with (tmp_path / "envoy.log").open("wb") as log:
        process = subprocess.Popen(argv, env=env, stdout=log, stderr=log)
    try:
        until(lambda: socket.create_connection((agent.address, port), 1).close() is None)
    finally:
        process.kill()
        process.wait()
    context = trust.client_context(trust.read_authorities(files.ca))
    with (
        socket.create_connection((agent.address, 8503), 5) as connection,
        context.wrap_socket(connection, server_hostname="server.dc1.consul") as secured,
    ):
        assert secured.getpeercert()
        with pytest.raises(ssl.SSLError, match="certificate required"):
            secured.recv(1)
    about = json.loads(agent.request("GET", "/v1/agent/self")[2])
    assert about["xDS"]["Ports"] == {"Plaintext": -1, "TLS": 8503}


def test_a_server_does_without_its_default_port_if_that_is_taken(
    files: CertificateFiles, tmp_path: Path
) -> None:
    with closing(Agents(tmp_path / "agents")) as agents:
        server = agents.make(
            OURS, "s1", server=True, bootstrap=True, cert_file=files.certificate, key_file=files.key
        )
        with socket.create_server((server.address, 8503)):
            until(server.start().leader)
            until(lambda: "change ports.grpc_tls" in server.log())
        assert "[ERROR]" not in server.log()
