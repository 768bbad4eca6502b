"""One real Consul server for tests that speak its RPC protocol themselves."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.dev.ports import free_port
from proconsul.dev.world import World
from tests.support import peers
from tests.support.certs import CertificateFiles


@contextmanager
def consul_with_tls(
    directory: Path, files: CertificateFiles, **more: object
) -> Iterator[dict[str, int]]:
    """Starts the server `s1`, which federates through gateways, and yields its ports on 127.0.0.1."""
    ports = {name: free_port() for name in ("server", "serf_lan", "serf_wan", "http")}
    config = {
        "server": True, "bootstrap": True, "node_name": "s1",
        "data_dir": str(directory / "data"), "bind_addr": "127.0.0.1",
        "ports": {**ports, "dns": -1, "grpc": -1},
        "ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key,
        "verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True,
        "connect": {"enabled": True, "enable_mesh_gateway_wan_federation": True},
        **more,
    }  # fmt: skip
    with World.empty(directory) as world:
        world.run_agent("s1", [peers.consul()], config)
        yield ports
