"""After a restore, everything that a client agent watches or caches is current within seconds."""

import http.client
import json
import shutil
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from tests.interop.agent_support import OURS, Agents, ready, until
from tests.interop.envoy_support import envoy_binary

pytestmark = [pytest.mark.peer, pytest.mark.nightly]

CURRENT_S = 5.0
ROOT = str(uuid.UUID(int=1 << 100))
LATE = str(uuid.UUID(int=2 << 100))
_QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\3ext\7service\6consul\0\0\1\0\1"
_GOSSIP = {"probe_interval": "250ms", "probe_timeout": "200ms"}


class ServerAndSidecars:
    """A server, and a client with the sidecars of `web` and `db`. The default policy is deny."""

    def __init__(self, stack: ExitStack, path: Path) -> None:
        self._stack = stack
        self._path = path
        agents = Agents(path)
        stack.callback(agents.close)
        tokens = {"initial_management": ROOT, "default": ROOT}
        common: dict[str, Any] = {
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
            "connect": {"enabled": True},
        }
        self.server = ready(agents.server(OURS, "server", node_id=str(uuid.uuid4()), **common))
        self.client = agents.client(
            OURS, "client", self.server, ports={"dns": 8600, "grpc": 8502}, gossip_lan=_GOSSIP,
            dns_config={"use_cache": True}, enable_central_service_config=True,
            watches=[{"type": "key", "key": "k", "args": ["sh", "-c", "cat > watched"]}], **common,
        )  # fmt: skip
        self._upstream = free_port()
        self._polled: dict[str, Any] = {}
        ready(self.client)
        self._start_sidecar("db", LocalServiceAddress=self.client.address)
        self._start_sidecar(
            "web", Upstreams=[{"DestinationName": "db", "LocalBindPort": self._upstream}]
        )
        self.client.put("/v1/agent/check/register", {"Name": "alias", "AliasNode": "ext"})
        self._is_over = threading.Event()
        stack.callback(self._is_over.set)
        for target in (
            "/v1/kv/k?",
            "/v1/catalog/service/ext?cached&",
            "/v1/agent/connect/ca/leaf/web?",
        ):
            threading.Thread(target=self._poll, args=(target,), daemon=True).start()

    def _start_sidecar(self, name: str, **proxy: Any) -> None:
        token = self._token(name)
        connect = {
            "SidecarService": {
                "Port": free_port(),
                "Proxy": proxy,
                "Checks": [{"AliasService": name}],
            }
        }
        self.client.put(
            f"/v1/agent/service/register?token={token}",
            {"Name": name, "Port": 8500, "Connect": connect},
        )
        arguments = (
            "connect", "envoy", f"-sidecar-for={name}", f"-envoy-binary={envoy_binary()}", f"-token={token}",
            f"-http-addr={self.client.address}:8500", f"-grpc-addr={self.client.address}:8502",
            f"-admin-bind=127.0.0.1:{free_port()}", "--", "--concurrency", "1", "-l", "warn",
        )  # fmt: skip
        with (self._path / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([*OURS, *arguments], stdout=log, stderr=log)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def _token(self, service: str, secret: str = "") -> str:
        token = {"SecretID": secret, "ServiceIdentities": [{"ServiceName": service}]}
        return str(self.server.put("/v1/acl/token", token)["SecretID"])

    def _poll(self, target: str) -> None:
        """Runs a blocking query like an application that keeps its index after errors."""
        index = "0"
        while not self._is_over.wait(0.1):
            with suppress(OSError, http.client.HTTPException):
                status, headers, body = self.client.request(
                    "GET", f"{target}index={index}", timeout=600
                )
                if status == 200:
                    index = headers["X-Consul-Index"]
                    self._polled[target.split("/")[2]] = json.loads(body)

    def write(self, version: int, *, allows: bool) -> None:
        """Changes everything that the client follows."""
        put = self.server.put
        sources = [{"Name": "web", "Action": "allow" if allows else "deny"}]
        put(f"/v1/kv/k?flags={version}")
        put("/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"v": version}})
        put("/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": sources})
        check = {"Name": "up", "Status": "warning", "Output": f"version {version}"}
        node = {"Node": "ext", "Address": f"10.0.0.{version}"}
        put("/v1/catalog/register", {**node, "Service": {"Service": "ext"}, "Check": check})
        if allows:
            self._token("web", LATE)

    def stale(self, version: int, *, allows: bool) -> list[str]:
        """Returns the parts of the client that do not show `write` with these arguments."""
        get = self.client.get
        address = f"10.0.0.{version}"
        roots = self.server.get("/v1/connect/ca/roots")
        checks: dict[str, Callable[[], bool]] = {
            "Envoy": lambda: self._call_works() is allows,
            "authorize": lambda: self._authorizes() is allows,
            "watch": lambda: (
                json.loads((self.client.path / "watched").read_text())["Flags"] == version
            ),
            "query": lambda: self._polled["kv"][0]["Flags"] == version,
            "cached query": lambda: self._polled["catalog"][0]["Address"] == address,
            "DNS": lambda: socket.inet_aton(address) in self._lookup(),
            "alias": lambda: f"version {version}" in get("/v1/agent/checks")["alias"]["Output"],
            "central config": lambda: (
                get("/v1/agent/service/db-sidecar-proxy")["Proxy"]["Config"]["v"] == version
            ),
            "roots": lambda: (
                get("/v1/agent/connect/ca/roots")["ActiveRootID"] == roots["ActiveRootID"]
            ),
            "leaf": lambda: (
                self._polled["agent"] == get("/v1/agent/connect/ca/leaf/web")
                and roots["TrustDomain"] in self._polled["agent"]["ServiceURI"]
            ),
            "ACLs": lambda: (
                self.client.request("GET", f"/v1/agent/service/web?token={LATE}")[0]
                == (200 if allows else 403)
            ),
        }
        return [name for name, check in checks.items() if not _holds(check)]

    def _call_works(self) -> bool:
        with closing(
            http.client.HTTPConnection("127.0.0.1", self._upstream, timeout=10)
        ) as connection:
            try:
                connection.request("GET", "/v1/status/leader")
                return bool(connection.getresponse().read())
            except OSError, http.client.HTTPException:
                return False

    def _authorizes(self) -> Any:
        body = {"Target": "db", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/web"}
        return json.loads(self.client.request("POST", "/v1/agent/connect/authorize", body)[2])[
            "Authorized"
        ]

    def _lookup(self) -> bytes:
        with socket.socket(type=socket.SOCK_DGRAM) as resolver:
            resolver.settimeout(10)
            resolver.sendto(_QUESTION, (self.client.address, 8600))
            return resolver.recv(512)

    def seconds_until_current(self, version: int, *, allows: bool) -> float:
        def is_current() -> bool:
            assert not self.stale(version, allows=allows)
            return True

        started = time.monotonic()
        until(is_current, timeout_s=45)
        return time.monotonic() - started

    def save_and_move_on(self) -> bytes:
        """Returns a backup whose indexes are far below those that the client then has."""
        backup = self.server.request("GET", "/v1/snapshot")[2]
        for number in range(400):
            self.server.put("/v1/kv/other", str(number))
        self.server.put(
            "/v1/connect/ca/configuration",
            {"Provider": "consul", "Config": {"PrivateKeyBits": 384, "PrivateKeyType": "ec"}},
        )
        self.write(1, allows=True)
        self.seconds_until_current(1, allows=True)
        return backup

    def start_empty_server(self) -> None:
        shutil.rmtree(self.server.path / "data")
        ready(self.server.start())


def _holds(check: Callable[[], bool]) -> bool:
    try:
        return check()
    except AssertionError, OSError, ValueError, LookupError, TypeError:
        return False


@pytest.fixture
def datacenter(tmp_path: Path) -> Iterator[ServerAndSidecars]:
    with ExitStack() as stack:
        yield ServerAndSidecars(stack, tmp_path)


def test_a_client_that_missed_the_restore_is_current_within_seconds(
    datacenter: ServerAndSidecars,
) -> None:
    backup = datacenter.save_and_move_on()
    datacenter.client.suspend()
    datacenter.server.stop()
    datacenter.start_empty_server()
    datacenter.server.put("/v1/snapshot", backup)
    datacenter.client.resume()
    datacenter.write(2, allows=False)
    assert datacenter.seconds_until_current(2, allows=False) < CURRENT_S
    datacenter.write(3, allows=True)
    assert datacenter.seconds_until_current(3, allows=True) < CURRENT_S


def test_a_client_that_met_the_empty_server_is_current_within_seconds(
    datacenter: ServerAndSidecars,
) -> None:
    backup = datacenter.save_and_move_on()
    client = datacenter.client
    server = datacenter.server
    server.stop()
    until(lambda: "removing server" in client.log())
    datacenter.start_empty_server()
    until(lambda: "client" in server.members(), timeout_s=CURRENT_S)
    until(lambda: not {"roots", "ACLs"} & set(datacenter.stale(1, allows=False)))
    server.put("/v1/snapshot", backup)
    datacenter.write(2, allows=True)
    assert datacenter.seconds_until_current(2, allows=True) < CURRENT_S
