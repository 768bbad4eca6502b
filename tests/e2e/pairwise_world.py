"""Two datacenters with Envoys that keep running while they are registered for one service after the other.

The proxies are at client agents, and ACLs deny by default. The applications are threads of the test.
"""

import json
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc

from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Json, Mesh
from proconsul.dev.process import Process
from proconsul.dev.waiting import until
from proconsul.testing.worlds import Api, ApiError, World
from tests.e2e.pairwise_cases import SIDECARS

PATH = "/test.App/Name"
CALLERS = ("web", "job")
"""Only `job` has a gateway mode in its registration."""
_RULES = """
service_prefix "case" { policy = "write" }
service "exit" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""


class Application:
    """Responds with its name, by HTTP/1.1 at one port and by gRPC at another."""

    def __init__(self, stack: ExitStack, name: bytes) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
                self.wfile.write(head % len(name) + name)

        def stream(seconds: bytes, _context: object) -> Iterator[bytes]:
            for _ in range(int(seconds)):
                time.sleep(1)
                yield name

        self._http = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=self._http.serve_forever, daemon=True).start()
        stack.callback(self._http.shutdown)
        methods: Any = {
            "Name": grpc.unary_unary_rpc_method_handler(lambda *_: name),
            "Names": grpc.unary_stream_rpc_method_handler(stream),
        }
        handler = grpc.method_handlers_generic_handler("test.App", methods)
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(8)), [handler])
        self._grpc_port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        stack.callback(lambda: server.stop(None).wait())

    def port(self, protocol: str) -> int:
        return self._http.server_port if protocol in ("tcp", "http") else self._grpc_port


class Federation:
    """Each datacenter has the terminating gateway `exit` and spare sidecars. dc1 has the callers."""

    def __init__(self, stack: ExitStack, world: World) -> None:
        self.world = world
        self.mesh = Mesh(world)
        self.hosts = {host.datacenter.name: host for host in world.gateways()}
        self.agents = {name: world.api(host) for name, host in self.hosts.items()}
        self.address = self.hosts["dc1"].lan
        self.applications = {
            name: Application(stack, name.encode()) for name in ("wanted", "decoy")
        }
        self.tokens = {name: self.mesh.token(name) for name in (*CALLERS, "ingress")}
        self._destinations_token = self._token(_RULES)
        self._ports: dict[str, int] = {}
        self.admins: dict[str, EnvoyAdmin] = {}
        self._envoys: dict[str, Process] = {}
        self._start("dc1", "ingress", Kind="ingress-gateway", Name="ingress")
        for name in CALLERS:
            self._start("dc1", name, **sidecar_of(name))
        for datacenter in self.hosts:
            self._start(datacenter, "exit", Kind="terminating-gateway", Name="exit")
            for number in range(SIDECARS):
                self._start(datacenter, f"spare-{number}", **sidecar_of("case"))
        for name in self.tokens:
            self.mesh.intention(name, "*", "allow")

    def _token(self, rules: str) -> str:
        primary = self.mesh.primary
        secondary = self.world.api(self.world.servers("dc2")[0])
        policy = json.loads(primary.put("/v1/acl/policy", {"Name": "cases", "Rules": rules}))
        token = json.loads(primary.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]}))
        until(lambda: secondary.get(f"/v1/acl/policy/{policy['ID']}", stale=1))
        until(lambda: secondary.get(f"/v1/acl/token/{token['AccessorID']}", stale=1))
        return str(token["SecretID"])

    def _start(self, datacenter: str, proxy_id: str, **definition: Any) -> None:
        self._ports.setdefault(proxy_id, self.mesh.port())
        self.register(datacenter, proxy_id, **definition)
        token = self.tokens.get(proxy_id, self._destinations_token)
        self._envoys[proxy_id], self.admins[proxy_id] = self.mesh.envoy(
            self.hosts[datacenter], proxy_id, f"-proxy-id={proxy_id}", token=token
        )

    def register(self, datacenter: str, proxy_id: str, **definition: Any) -> Json:
        """Registers a proxy anew. Returns its address, which stays the same."""
        host = self.hosts[datacenter]
        token = self.tokens.get(proxy_id, self._destinations_token)
        address = {"Address": host.lan, "Port": self._ports[proxy_id]}
        self.mesh.register(host, {"ID": proxy_id, **address, **definition}, token)
        return address

    def restart(self, *proxy_ids: str) -> None:
        """Restarts Envoys. Of two with the same ID, that in dc2 is meant."""
        for proxy_id in proxy_ids:
            self._envoys[proxy_id].kill()
            self._envoys[proxy_id].start()

    def channel(self, port: int, host: str) -> grpc.Channel:
        options = [
            ("grpc.default_authority", host),
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
        ]
        return grpc.insecure_channel(f"{self.address}:{port}", options)

    def call(self, port: int, host: str, protocol: str) -> str:
        """Returns the name of the application that answers on a new connection. Raises OSError."""
        if protocol in ("tcp", "http"):
            client = Api(lambda limit: socket.create_connection((self.address, port), limit), 5)
            status, _, body = client.request("GET", PATH, headers={"Host": host})
            if status != 200:
                raise ApiError(status, body.decode())
            return body.decode()
        try:
            with self.channel(port, host) as channel:
                return str(channel.unary_unary(PATH)(b"", timeout=5), "ascii")
        except grpc.RpcError as error:
            raise OSError(error.details()) from error

    def dialled(self, caller: str) -> Counter[tuple[str, str]]:
        """Counts the calls of an Envoy by cluster and address."""
        clusters = self.admins[caller].api.request("GET", "/clusters")[2].decode()
        rows = re.findall(r"^(\S+consul)::(\S+)::rq_total::(\d+)", clusters, re.MULTILINE)
        return Counter({(cluster, address): int(count) for cluster, address, count in rows})


def sidecar_of(service: str, **proxy: object) -> Json:
    proxy = {"DestinationServiceName": service, "LocalServicePort": 1, **proxy}
    return {"Kind": "connect-proxy", "Name": f"{service}-sidecar-proxy", "Proxy": proxy}
