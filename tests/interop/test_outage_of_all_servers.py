"""A client agent with default deny serves real Envoys and DNS while its only server is dead."""

import subprocess
import threading
import urllib.request
from contextlib import ExitStack, closing
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import dnslib
import pytest

from proconsul.dev.ports import free_port
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, Agents, until
from tests.interop.envoy_support import envoy_binary

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_envoys_restart_and_dns_answers_without_servers(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents, ExitStack() as stack:
        handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path))
        application = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=application.serve_forever, daemon=True).start()
        stack.callback(application.shutdown)
        server = agents.server(OURS, "s1", connect={"enabled": True}, **acls(agent=MASTER))
        acl_ready(server)
        config = acls(agent=MASTER, dns=MASTER) | {"performance": {"rpc_hold_timeout": "500ms"}}
        config["acl"] |= {"token_ttl": "1s", "policy_ttl": "1s"}
        client = acl_ready(agents.client(OURS, "c1", server, ports={"grpc": 8502}, **config))
        register = partial(call, client, "PUT", "/v1/agent/service/register")
        port = free_port()
        tokens = {}
        for name, upstreams in (
            ("db", []),
            ("web", [{"DestinationName": "db", "LocalBindPort": port}]),
        ):
            identity = {"ServiceIdentities": [{"ServiceName": name}]}
            tokens[name] = call_json(server, "PUT", "/v1/acl/token", identity)["SecretID"]
            sidecar = {
                "Port": free_port(),
                "Proxy": {"Upstreams": upstreams},
                "Check": {"TTL": "1h", "Status": "passing"},
            }
            service = {"Name": name, "Port": application.server_port}
            assert (
                register(service | {"Connect": {"SidecarService": sidecar}}, tokens[name])[0] == 200
            )
        gateway = {"Kind": "mesh-gateway", "Name": "mesh-gateway", "Port": 8443}
        assert register(gateway)[0] == 200
        intention = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
        call_json(server, "POST", "/v1/connect/intentions", intention)

        def start_envoy(name: str, token: str) -> subprocess.Popen[bytes]:
            arguments = [
                "connect", "envoy", f"-sidecar-for={name}", f"-token={token}",
                f"-http-addr={client.address}:8500", f"-grpc-addr={client.address}:8502",
                f"-admin-bind=127.0.0.1:{free_port()}", f"-envoy-binary={envoy_binary()}",
                "--", "--concurrency", "1", "-l", "warn",
            ]  # fmt: skip
            with (tmp_path / f"{name}.log").open("wb") as log:
                process = stack.enter_context(subprocess.Popen([*OURS, *arguments], stderr=log))
            stack.callback(process.kill)
            return process

        def calls_work() -> bool:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}", timeout=5) as response:
                return bool(response.status == 200)

        def addresses() -> list[str]:
            answer = dnslib.DNSRecord.question("db.service.consul").send(
                client.address, 8600, timeout=30
            )
            return [str(record.rdata) for record in dnslib.DNSRecord.parse(answer).rr]

        envoys = [start_envoy(*pair) for pair in tokens.items()]
        until(calls_work)
        until(addresses)
        server.stop()
        for envoy in envoys:
            envoy.kill()
            envoy.wait()
        intruder = start_envoy("db", tokens["web"])
        until(lambda: "permission denied" in (tmp_path / "db.log").read_text())
        intruder.kill()
        for pair in tokens.items():
            start_envoy(*pair)
        until(calls_work)
        assert addresses() == [client.address]
        until(lambda: register(gateway)[0] == 200)
