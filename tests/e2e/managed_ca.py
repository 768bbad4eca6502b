"""Worlds whose agents have certificates from the managed CA, and what their tests check."""

import ssl

from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import AclSpec, Host, World, WorldSpec, world_spec
from proconsul.wire.netrpc import encode_request
from tests.e2e.e2e_support import RPC_PORT, command

STATUS = "/v1/operator/agent-ca"
HTTPS_PORT = 8501
GRPC_TLS_PORT = 8503


def managed_spec(datacenters: int, servers: int, ttl: str = "720h", **more: object) -> WorldSpec:
    ports = {"http": 8500, "https": HTTPS_PORT, "grpc": 8502, "grpc_tls": GRPC_TLS_PORT, "dns": -1}
    config = {"agent_ca": {"enabled": True, "cert_ttl": ttl}, "ports": ports, **more}
    return world_spec(
        datacenters, servers, acl=AclSpec(), managed_ca=True, agent_config=config, log_level="INFO"
    )


def tls_command(world: World, host: Host, *arguments: str) -> tuple[int, str]:
    assert world.spec.acl is not None
    return command(world, host, "tls", *arguments, f"-token={world.spec.acl.master}")


def bundles(world: World) -> set[str]:
    return {world.pki.keys(host).ca.read_text() for host in world.hosts}


def shown(world: World, host: Host, port: int = HTTPS_PORT) -> bytes | None:
    """Returns the certificate of a local port, verified by the agent's present roots. Raises OSError."""
    context = ssl.create_default_context(cafile=world.pki.keys(host).ca)
    context.set_alpn_protocols(["h2", "http/1.1"])
    raw = world.network.connect(host, ("127.0.0.1", port), WAIT_TIMEOUT_S)
    with raw, context.wrap_socket(raw, server_hostname="localhost") as stream:
        return stream.getpeercert(binary_form=True)


def accepts(world: World, server: Host, chain_and_key: str) -> bool:
    """Returns True if the server answers an RPC from the holder of this certificate."""
    path = world.directory / "presented.pem"
    path.write_text(chain_and_key)
    context = ssl.create_default_context(cafile=world.pki.keys(server).ca)
    context.load_cert_chain(path)
    context.set_alpn_protocols(["consul/rpc-single"])
    raw = world.network.connect(server, (server.lan, RPC_PORT), WAIT_TIMEOUT_S)
    with raw, context.wrap_socket(raw, server_hostname="localhost") as stream:
        try:
            stream.sendall(encode_request("Status.Ping", 1, b"\x80"))
            return bool(stream.recv(1))
        except ssl.SSLError, ConnectionError:
            return False
