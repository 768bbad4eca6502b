"""Runs `migrate check` beside a client of Consul with risky services, and then replaces that client."""

import json
import re
import signal
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until, version_of
from tests.support.certs import CertificateFiles, TestAuthority

ROOT = "00000000-0000-4000-8000-000000000001"
_ACL = {"enabled": True, "default_policy": "deny", "token_ttl": "1ms"}
_LOST = {"redirected", "alias", "revoked", "forgotten", "unreported"}


class _Guarded(BaseHTTPRequestHandler):
    """Redirects to the URL after `/to/`. All other paths need a header."""

    def do_GET(self) -> None:
        target = self.path.partition("/to/")[2]
        self.send_response_only(302 if target else 200 if self.headers["X-Key"] else 401)
        self.send_header("Location", f"http://{target}/")
        self.end_headers()


@contextmanager
def _application(host: str) -> Iterator[str]:
    with ThreadingHTTPServer((host, 0), _Guarded) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"{host}:{server.server_port}"
        finally:
            server.shutdown()


def _tls(files: CertificateFiles) -> dict[str, Any]:
    switches = ("verify_incoming_rpc", "verify_outgoing", "verify_server_hostname")
    paths = {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
    return {**paths, **dict.fromkeys(switches, True)}


def _check(agent: AgentProcess, *flags: str) -> Any:
    usual = ("-format=json", f"-token={ROOT}", f"-config-dir={agent.path}")
    _, out, err = agent.cli(OURS, "migrate", "check", *usual, *flags)
    assert out, err
    assert ROOT not in out
    return json.loads(out)


def _healthy(server: AgentProcess) -> set[str]:
    names = server.get("/v1/catalog/services")
    return {name for name in names if server.get(f"/v1/health/service/{name}?passing")}


def _register(server: AgentProcess, client: AgentProcess, name: str, **fields: Any) -> str:
    """Registers a service with a token for nothing else, and returns that token's accessor."""
    server.put(
        "/v1/acl/policy", {"Name": name, "Rules": f'service "{name}" {{ policy = "write" }}'}
    )
    token = server.put("/v1/acl/token", {"Policies": [{"Name": name}]})
    client.put(f"/v1/agent/service/register?token={token['SecretID']}", {"Name": name, **fields})
    return str(token["AccessorID"])


def check_predictions(consul: tuple[str, ...], path: Path, **harmless: dict[str, str]) -> None:
    """`harmless` has the checks of further services, which must survive."""
    authority = TestAuthority(path)
    with (
        closing(Agents(path)) as agents,
        _application("127.0.0.1") as near,
        _application("127.0.0.2") as far,
    ):
        acl = {**_ACL, "tokens": {"master": ROOT, "default": ROOT}}
        server = ready(agents.server(consul, "s", acl=acl, **_tls(authority.server("s", "dc1"))))
        acl = {**_ACL, "tokens": {"agent": ROOT}}
        client = agents.client(
            consul,
            "c",
            server,
            acl=acl,
            services=[{"name": "forgotten"}],
            **_tls(authority.client("dc1")),
        )
        until(lambda: not client.put(f"/v1/agent/token/default?token={ROOT}", {"Token": ROOT}))
        ready(client)

        usual = {"Interval": "1s", "Header": {"X-Key": [ROOT]}}
        checks = {
            "plain": {"HTTP": f"http://{near}/"},
            "twofold": {"HTTP": f"http://{near}/", "TCP": "127.0.0.1:1"},
            "wildcard": {"TCP": near.replace("127.0.0.1", "[::]")},
            "redirected": {"HTTP": f"http://{near}/to/{far}"},
        }
        for name, check in (checks | harmless).items():
            _register(server, client, name, Check=usual | check)
        _register(server, client, "alias", Check={"AliasService": "plain"})
        proxy = {"DestinationServiceName": "raw", "Config": {"envoy_tracing_json": "{}"}}
        needs_more = {"edge"} if version_of(consul) >= (2, 0) else {"edge", "raw"}
        if "raw" in needs_more:  # Consul 2.0.4 refuses it itself.
            _register(server, client, "raw", Kind="connect-proxy", Port=1, Proxy=proxy)
        lost = _LOST | needs_more
        _register(server, client, "edge", Kind="mesh-gateway", Port=2)
        _register(server, client, "unreported", Check={"TTL": "1h", "Status": "passing"})
        accessor = _register(server, client, "revoked")
        kept = {"consul", "plain", "twofold", "wildcard", *harmless}
        until(lambda: _healthy(server) == kept | lost)
        server.request("DELETE", f"/v1/acl/token/{accessor}")
        until(lambda: server.get("/v1/operator/autopilot/health"))

        report = _check(server)
        assert (report["Verdict"], report["OtherAgents"]) == ("incomplete", ["c"]), report
        assert all(f"service/{name} on c" in str(report["Differences"]) for name in needs_more)
        obstacles = "\n".join(_check(client, "-agent-only")["Obstacles"])
        assert set(re.findall(r"The (?:service |check service:)(\w+)", obstacles)) == lost, (
            obstacles
        )
        assert "DNS would not find" in obstacles
        stranger = (
            f'-hcl=ca_file = "{TestAuthority(path, "other").ca_file}" verify_incoming_rpc = false'
        )
        assert "could not use the server s" in str(_check(server, "--", stranger)["Obstacles"])

        client.stop(signal.SIGTERM)
        until(lambda: _healthy(server) == {"consul"})
        client.command = OURS
        client.start()
        until(
            lambda: all(
                row["Output"]
                for row in client.get(f"/v1/agent/checks?token={ROOT}").values()
                if row["Type"] != "ttl"
            )
        )
        # Only our servers refuse these.
        until(lambda: _healthy(server) == kept | needs_more)
