"""A server with TLS and default deny as consul-dataplane sees it, and a transcript of its gRPC methods.

Messages are written and read by field numbers, so that the transcript checks our schemas.
"""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.struct_pb2 import Struct

from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from proconsul.wire import dns
from tests.interop.acl_support import MASTER, acl_ready, acls, call_json, plain
from tests.interop.agent_support import OURS, ROOT, AgentProcess, Agents, until
from tests.support.certs import TestAuthority
from tests.support.grpc_support import message
from tests.support.issuer_support import Issuer
from tests.support.protobuf_wire import ProtoReader, read_fields

RECORDING = ROOT / "tests/golden/dataplane.json"
FEATURES = "dataplane.DataplaneService/GetSupportedDataplaneFeatures"
BOOTSTRAP = "dataplane.DataplaneService/GetEnvoyBootstrapParams"
SERVERS = "serverdiscovery.ServerDiscoveryService/WatchServers"
LOGIN = "acl.ACLService/Login"
LOGOUT = "acl.ACLService/Logout"
ROOTS = "connectca.ConnectCAService/WatchRoots"
SIGN = "connectca.ConnectCAService/Sign"
DNS = "dns.DNSService/Query"
NODE = "k1-virtual"
NODE_ID = "aaaaaaaa-2222-3333-4444-555555555555"


@dataclass
class DataplaneServer:
    server: AgentProcess
    channel: grpc.Channel
    ca_file: str
    issuer: Issuer = field(default_factory=Issuer)

    def put(self, path: str, body: Any) -> Any:
        return call_json(self.server, "PUT", f"/v1/{path}", body)

    def stream(self, method: str, fields: dict[int, Any], token: str = "") -> Any:
        call = self.channel.unary_stream(f"/hashicorp.consul.{method}")
        return call(message(fields), timeout=60, metadata=(("x-consul-token", token),))

    def call(self, method: str, fields: dict[int, Any], token: str = "") -> Any:
        """Returns the first response, or the name of the status."""
        try:
            return next(self.stream(method, fields, token))
        except grpc.RpcError as error:
            return error.code().name

    def login(self, service: str) -> str:
        request = {1: "pods", 2: self.issuer.sign(sub=service), 3: message({1: "pod", 2: service})}
        return ProtoReader(ProtoReader(self.call(LOGIN, request)).data(1)).string(2)

    def register(
        self, name: str, kind: str = "connect-proxy", port: int = 20000, **proxy: Any
    ) -> None:
        """Registers a proxy with the ID `name-pod`, as consul-k8s does."""
        service = {"Kind": kind, "ID": f"{name}-pod", "Service": name, "Port": port, "Proxy": proxy}
        if kind == "connect-proxy":
            service["Service"] = f"{name}-sidecar-proxy"
            proxy["DestinationServiceName"] = name
        node = {
            "Node": NODE,
            "ID": NODE_ID,
            "Address": "127.0.0.1",
            "NodeMeta": {"synthetic-node": "true"},
        }
        self.put("catalog/register", node | {"Service": service})


@contextmanager
def running_site(command: tuple[str, ...], path: Path, **config: Any) -> Iterator[DataplaneServer]:
    files = TestAuthority(path).server("s1", "dc1")
    tls = {"defaults": {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}}
    # Consul 1.16 negotiates no ALPN protocol, on which grpcio insists.
    ports = {"grpc_tls": 8502} if command is OURS else {"grpc": 8502, "grpc_tls": -1}
    with closing(Agents(path)) as agents:
        server = agents.server(
            command, "s1", tls=tls, ports=ports, connect={"enabled": True},
            advertise_addr_wan="198.51.100.1", **acls(agent=MASTER), **config,
        )  # fmt: skip
        acl_ready(server)
        until(lambda: call_json(server, "GET", "/v1/catalog/node/s1")["Node"]["TaggedAddresses"])
        until(lambda: server.get("/v1/connect/ca/roots")["Roots"])
        options = (
            ("grpc.enable_http_proxy", 0),
            ("grpc.ssl_target_name_override", "server.dc1.consul"),
        )
        trust = grpc.ssl_channel_credentials(Path(files.ca).read_bytes())
        connect = (
            partial(grpc.secure_channel, credentials=trust)
            if server.ours
            else grpc.insecure_channel
        )
        with connect(f"{server.address}:8502", options=options) as channel:
            site = DataplaneServer(server, channel, files.ca)
            config = site.issuer.config() | {"JWTSupportedAlgs": ["ES256"]}
            site.put("acl/auth-method", {"Name": "pods", "Type": "jwt", "Config": config})
            rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "${value.name}"}
            site.put("acl/binding-rule", rule | {"Selector": "value.name != default"})
            yield site
        assert "Traceback" not in server.log()


def dns_query(name: str) -> bytes:
    return dns.encode(7, dns.RD, dns.Question(dns.name_of(name), dns.A, 1))


def transcript(site: DataplaneServer) -> dict[str, Any]:
    """Calls each method with good and bad requests and tokens, and returns the outcomes by name."""
    site.put(
        "config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"a": [1, {"b": "c"}]}}
    )
    site.put("config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    site.register("web", Config={"own": True})
    site.register("gateway", "mesh-gateway")
    web = site.login("web")
    powerless = site.put("acl/token", {})["SecretID"]
    csr = signing_request(
        LeafRequest("dc1", "web"), site.server.get("/v1/connect/ca/roots")["TrustDomain"]
    )[1]
    tokens = {"none": "", "unknown": NODE_ID, "powerless": powerless, "web": web}
    proxy = {2: NODE, 3: "web-pod"}
    jwt = site.issuer.sign
    requests = {FEATURES: {}, BOOTSTRAP: proxy, SERVERS: {}, ROOTS: {}, SIGN: {1: csr}}
    cases = {
        f"{method} with the token {name}": (method, request, token)
        for method, request in requests.items()
        for name, token in tokens.items()
    }
    cases |= {
        "a node by its ID": (BOOTSTRAP, {1: NODE_ID, 3: "web-pod"}, web),
        "a gateway": (BOOTSTRAP, proxy | {3: "gateway-pod"}, web),
        "an unknown proxy": (BOOTSTRAP, proxy | {3: "other"}, web),
        "an unknown node": (BOOTSTRAP, proxy | {2: "other"}, web),
        "no node": (BOOTSTRAP, {3: "web-pod"}, web),
        "WAN addresses": (SERVERS, {1: 1}, web),
        "no CSR": (SIGN, {}, web),
        "a malformed CSR": (SIGN, {1: "x"}, web),
        "a login": (LOGIN, {1: "pods", 2: jwt(), 6: "dc1"}, ""),
        "an unknown auth method": (LOGIN, {1: "other", 2: jwt()}, ""),
        "a forged JWT": (LOGIN, {1: "pods", 2: Issuer().sign()}, ""),
        "no binding": (LOGIN, {1: "pods", 2: jwt(sub="default")}, ""),
        "DNS for another domain": (DNS, {1: dns_query("example.com"), 2: 1}, web),
        "DNS for an address": (DNS, {1: dns_query("0a000001.addr.dc1.consul"), 2: 2}, web),
        "DNS without a protocol": (DNS, {1: dns_query("example.com")}, web),
        "a logout without a token": (LOGOUT, {}, ""),
        "a logout without a login": (LOGOUT, {1: powerless}, ""),
        "a logout": (LOGOUT, {1: web}, ""),
        "a second logout": (LOGOUT, {1: web}, ""),
    }
    until(lambda: b"198.51.100.1" in site.call(SERVERS, {1: 1}, web))
    watches = {method: site.stream(method, {}, web) for method in (SERVERS, ROOTS)}
    assert all(map(next, watches.values()))
    outcomes = {name: _readable(case[0], site.call(*case)) for name, case in cases.items()}
    return outcomes | {
        f"{method} after a logout": call.code().name for method, call in watches.items()
    }


def _readable(method: str, response: bytes | str) -> Any:
    if isinstance(response, str):
        return response
    nested = {FEATURES: 1, SERVERS: 1, LOGIN: 1, ROOTS: 3}.get(method)
    lines = []
    for number, value in read_fields(response):
        shown: Any = _scalar(value)
        if number == nested:
            inner = dict(read_fields(value))  # type: ignore[arg-type]
            # A root's name and serial number are the provider's own choice.
            shown = {
                str(n): "any" if method == ROOTS and n in (2, 3) else _scalar(v)
                for n, v in inner.items()
            }
        elif (method, number) == (BOOTSTRAP, 6):
            shown = MessageToDict(Struct.FromString(value))
        if (method, number) != (BOOTSTRAP, 10):  # Consul 1.16 lacks `identity`
            lines.append([number, shown])
    return lines


def _scalar(value: int | bytes) -> int | str:
    if isinstance(value, int):
        return value
    if value.startswith(b"-----BEGIN CERTIFICATE"):
        return "CERTIFICATE"
    if not (value.isascii() and value.decode().isprintable()):
        return value.hex()
    return re.sub(r"^(\w\w:)+\w\w$|^127\.40\..*|^[12]\.\d+\.\d+$", "any", plain(value.decode()))
