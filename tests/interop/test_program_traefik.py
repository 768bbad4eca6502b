"""Traefik routes by our catalog (tags of services), by our KV store, and through our service mesh."""

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import AgentProcess, until
from tests.interop.programs_support import denying_server, fetch, running, token_for
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]

RULES = """
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
service "traefik" { policy = "write" }
key_prefix "traefik/" { policy = "read" }
"""
PORT = 8080
REGISTER = "/v1/agent/service/register"
CHECK = {"TTL": "10m", "Status": "passing"}
"""Traefik watches names, tags and checks: of an instance without a check it hears by chance."""


@contextmanager
def website(text: str, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """A web server that always responds with this text, and its port on 127.0.0.1."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_: object) -> None:
            """Tests read the responses."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield server.server_address[1]
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    """Our server, and a Traefik that reads from it."""
    path = tmp_path_factory.mktemp("traefik")
    with denying_server(path, connect={"enabled": True}) as server:
        token = token_for(server, RULES)
        consul = f"{server.address}:8500"
        options = {
            "entrypoints.web.address": f"{server.address}:{PORT}",
            "log.level": "DEBUG",
            "providers.consulcatalog.endpoint.address": consul,
            "providers.consulcatalog.endpoint.token": token,
            "providers.consulcatalog.exposedbydefault": "false",
            "providers.consulcatalog.watch": "true",
            "providers.consulcatalog.connectaware": "true",
            "providers.consul.endpoints": consul,
            "providers.consul.token": token,
            "providers.providersthrottleduration": "100ms",
        }
        command = [peers.programs() / "bin/traefik", *(f"--{k}={v}" for k, v in options.items())]
        with running(command, path / "traefik.log"):
            yield server


def shown(server: AgentProcess, host: str) -> str:
    """What Traefik answers for a host, "" unless it is a success."""
    status, text = fetch(server.address, PORT, "/", host)
    return text if status == 200 else ""


def test_services_are_routed_by_their_tags(server: AgentProcess) -> None:
    tags = ["traefik.enable=true", "traefik.http.routers.shop.rule=Host(`shop.test`)"]
    with website("one") as one, website("two") as two:
        service = {"Name": "shop", "Address": "127.0.0.1", "Tags": tags, "Check": CHECK}
        call_json(server, "PUT", REGISTER, {**service, "ID": "one", "Port": one})
        until(lambda: shown(server, "shop.test") == "one")
        call_json(server, "PUT", REGISTER, {**service, "ID": "two", "Port": two})
        until(lambda: {shown(server, "shop.test") for _ in range(4)} == {"one", "two"})
        call_json(server, "PUT", "/v1/agent/check/fail/service:one")
        until(lambda: {shown(server, "shop.test") for _ in range(4)} == {"two"})


def test_routes_are_read_from_keys(server: AgentProcess) -> None:
    with website("from keys") as port:
        keys = {
            "routers/blog/rule": "Host(`blog.test`)",
            "routers/blog/service": "blog",
            "services/blog/loadbalancer/servers/0/url": f"http://127.0.0.1:{port}",
        }
        for key, value in keys.items():
            call_json(server, "PUT", f"/v1/kv/traefik/http/{key}", value)
        until(lambda: shown(server, "blog.test") == "from keys")
        call_json(server, "PUT", "/v1/kv/traefik/http/routers/blog/rule", "Host(`news.test`)")
        until(lambda: shown(server, "news.test") == "from keys")
        assert shown(server, "blog.test") == ""


def test_services_of_the_mesh_are_reached_with_its_certificates(
    server: AgentProcess, tmp_path: Path
) -> None:
    leaf = call_json(server, "GET", "/v1/agent/connect/ca/leaf/vault")
    roots = call_json(server, "GET", "/v1/agent/connect/ca/roots")
    (tmp_path / "leaf.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    tls = ssl.create_default_context(
        ssl.Purpose.CLIENT_AUTH, cadata="".join(root["RootCert"] for root in roots["Roots"])
    )
    tls.load_cert_chain(tmp_path / "leaf.pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    tags = [
        "traefik.enable=true",
        "traefik.consulcatalog.connect=true",
        "traefik.http.routers.vault.rule=Host(`vault.test`)",
    ]
    service = {"Name": "vault", "Address": "127.0.0.1", "Tags": tags, "Connect": {"Native": True}}
    with website("only with a certificate", tls) as port:
        call_json(server, "PUT", REGISTER, {**service, "Port": port})
        until(lambda: shown(server, "vault.test") == "only with a certificate")
