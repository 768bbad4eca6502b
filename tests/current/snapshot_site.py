"""A datacenter of Consul with keys, tokens and a mesh, which is to be migrated by snapshot.

`python -m tests.current.snapshot_site` records its snapshot for tests/golden/kept. It needs the variable
PROCONSUL_CURRENT_CONSUL_BIN.
"""

import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from proconsul.dev import application
from proconsul.dev.api import Api
from proconsul.dev.process import Process
from tests.current.roles_support import Datacenter, datacenter
from tests.interop.acl_support import MASTER, call_json
from tests.interop.agent_support import AgentProcess, until
from tests.support import peers
from tests.support.kept_records import RECORDED_SNAPSHOT

APPLICATION, TO_DB, TO_ADMIN = range(7000, 7003)


class MeshedSite:
    """`web` on one client may call `db` on the other one, but not `admin`."""

    def __init__(self, site: Datacenter, stack: ExitStack) -> None:
        self.site = site
        self._stack = stack
        self.near, self.far = site.clients.values()
        site.put("kv/app/colour", "blue")
        site.put("kv/private", "secret")
        self.reader = site.token("reader", 'key_prefix "app/" { policy = "read" }')
        self.intend("db", "allow")
        self.intend("admin", "deny")
        host = self.near.address
        upstreams = [
            {"DestinationName": name, "LocalBindAddress": host, "LocalBindPort": port}
            for name, port in (("db", TO_DB), ("admin", TO_ADMIN))
        ]
        self._run(
            "app", sys.executable, application.__file__, "far", self.far.address, str(APPLICATION)
        )
        self._add_service(self.near, "web", 19000, Upstreams=upstreams)
        self._add_service(self.far, "db", 19000)
        self._add_service(self.far, "admin", 19001)
        until(lambda: self.reaches(TO_DB))

    def intend(self, destination: str, action: str) -> None:
        sources = [{"Name": "web", "Action": action}]
        self.site.put(
            "config", {"Kind": "service-intentions", "Name": destination, "Sources": sources}
        )

    def reaches(self, port: int) -> bool:
        """Returns True if a call of `web` on a new connection arrives."""
        address = self.near.address, port
        try:
            api = Api(lambda timeout_s: socket.create_connection(address, timeout_s))
            return bool(api.get("/")["name"] == "far")
        except OSError:
            return False

    def snapshot(self) -> bytes:
        status, _, archive = self.site.server.request("GET", f"/v1/snapshot?token={MASTER}")
        assert status == 200, archive
        return archive

    def _add_service(self, client: AgentProcess, name: str, admin_port: int, **proxy: Any) -> None:
        token = self.site.token(name, ServiceIdentities=[{"ServiceName": name}])
        check = {"TCP": f"{client.address}:{admin_port}", "Interval": "1s"}
        sidecar = {"Proxy": {"LocalServiceAddress": client.address, **proxy}, "Check": check}
        service: dict[str, Any] = {"Name": name, "Address": client.address, "Port": APPLICATION}
        service["Connect"] = {"SidecarService": sidecar}
        call_json(client, "PUT", "/v1/agent/service/register", service, token)
        self._run(
            name, *client.command, "connect", "envoy", f"-sidecar-for={name}", f"-token={token}",
            f"-http-addr={client.address}:8500", f"-grpc-addr={client.address}:8502",
            f"-admin-bind={client.address}:{admin_port}", f"-envoy-binary={peers.envoy()}",
            "-ignore-envoy-compatibility", "--", "--concurrency", "1", "-l", "warning",
        )  # fmt: skip

    def _run(self, name: str, *argv: str) -> None:
        process = Process(name, argv, self.site.agents.path / f"{name}.log")
        self._stack.callback(process.kill)
        process.start()


@contextmanager
def meshed_site(path: Path) -> Iterator[MeshedSite]:
    with datacenter(path, "consul") as site, ExitStack() as stack:
        yield MeshedSite(site, stack)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, meshed_site(Path(directory)) as recorded:
        RECORDED_SNAPSHOT.write_bytes(recorded.snapshot())
