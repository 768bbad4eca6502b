"""Calls show the effect of timeouts, limits, ejection, balancers, retries and local JWT keys.

`web` and an ingress gateway call `api`. Its instances `v1` and `v2` are threads of the test.
"""

import json
import select
import socket
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from proconsul.dev.mesh import Instance, call, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, Worlds
from tests.e2e.mesh_cases import HTTP, Case, one_datacenter
from tests.e2e.routing_peers import Server
from tests.support.issuer_support import Issuer

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

HOST = "api.example.com"
BOTH = {"v1", "v2"}
WEB = [{"Name": "web", "Action": "allow"}]
_arrived: dict[str, str] = {}
"""The instance that has got each path."""


class Application(BaseHTTPRequestHandler):
    """Obeys the header `first` when a path is new, and a header with its own name always."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        name = vars(self.server)["name"]
        order = self.headers[name] or (self.path not in _arrived and self.headers["first"]) or "200"
        _arrived[self.path] = name
        if order == "hang":
            self.rfile.read()
        elif order == "close":
            self.close_connection = True
        else:
            status, *header = order.split()
            self.send_response_only(int(status))
            for key, value in (("instance", name), ("content-length", "0"), *pairwise(header)):
                self.send_header(key, value)
            self.end_headers()


class Calls:
    def __init__(self, case: Case) -> None:
        self.case = case
        case.mesh.configure("proxy-defaults", "global", **HTTP)
        case.mesh.configure("service-defaults", "db", Protocol="tcp")
        self.web = case.service("web", *map(upstream, ("api", "legacy", "db")))
        self.ports = {"web": self.web.upstream_ports["api"], "ingress": case.mesh.port()}
        self.instances = [self._start(name) for name in sorted(BOTH)]
        self.set_ingress()
        self.admins = {"web": self.web.admin, "ingress": case.gateway("ingress")}

    def _start(self, name: str) -> Instance:
        server = Server(("", 0), Application, bind_and_activate=False)
        server.socket.close()
        server.socket = self.case.bound_socket(socket.SOCK_STREAM)
        vars(server)["name"] = name
        server.socket.listen()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.case.callback(server.shutdown)
        return self.case.service("api", instance=name, Port=server.socket.getsockname()[1])

    def set_ingress(self, **settings: object) -> None:
        services = [{"Name": "api", "Hosts": [HOST], **settings}]
        listener = {"Port": self.ports["ingress"], "Protocol": "http", "Services": services}
        self.case.mesh.configure("ingress-gateway", self.case.gateway_name, Listeners=[listener])

    def get(self, caller: str = "web", **headers: str) -> Any:
        client = self.case.client(self.ports[caller])
        return client.request("GET", f"/{uuid4()}", None, 5, {"Host": HOST, **headers})

    def answering(self, caller: str = "web", **headers: str) -> set[str]:
        return {self.get(caller, **headers)[1].get("instance") for _ in range(20)}

    def hold(self, stack: ExitStack, caller: str) -> str:
        """Leaves a request open. Returns the instance that got it, "queued", or Envoy's status."""
        connection = stack.enter_context(self.case.connect(self.ports[caller]))
        path = f"/{uuid4()}"
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\nfirst: hang\r\n\r\n".encode())
        for _ in range(50):
            if select.select([connection], [], [], 0.02)[0]:
                return connection.recv(4096)[9:12].decode()
            if path in _arrived:
                return _arrived[path]
        return "queued"


@pytest.fixture(scope="module")
def calls(worlds: Worlds) -> Iterator[Calls]:
    with one_datacenter(worlds, AclSpec()) as mesh, Case(mesh) as case:
        yield Calls(case)


@pytest.fixture
def case(calls: Calls) -> Iterator[Case]:
    calls.set_ingress()
    until(lambda: [calls.answering(caller) for caller in calls.ports], accept=equals([BOTH, BOTH]))
    with Case(calls.case.mesh) as case:
        yield case


def test_the_local_request_timeout_aborts_a_call(calls: Calls, case: Case) -> None:
    case.configure("service-defaults", "api", Protocol="http", LocalRequestTimeoutMs=500)
    until(lambda: calls.get(first="hang")[::2], accept=equals((504, b"upstream request timeout")))


def test_the_local_idle_timeout_aborts_a_call(calls: Calls, case: Case) -> None:
    case.callback(case.mesh.configure, "proxy-defaults", "global", **HTTP)
    config = {"protocol": "http", "local_idle_timeout_ms": 500}
    case.mesh.configure("proxy-defaults", "global", Config=config)
    until(lambda: calls.get(first="hang")[2], accept=equals(b"stream timeout"))


@pytest.mark.parametrize("caller", ["web", "ingress"])
@pytest.mark.parametrize(
    ("limits", "last"),
    [
        ({"MaxConcurrentRequests": 2}, ["served", "served", "503"]),
        ({"MaxConnections": 2, "MaxPendingRequests": 1}, ["served", "queued", "503"]),
    ],
)
def test_calls_beyond_a_limit_are_refused(
    calls: Calls, case: Case, caller: str, limits: dict[str, int], last: list[str]
) -> None:
    def outcomes() -> list[str]:
        """Each thread of Envoy may exceed `MaxConnections` by one for each instance."""
        seen: list[str] = []
        with ExitStack() as stack:
            while len(seen) < 20 and "503" not in seen:
                outcome = calls.hold(stack, caller)
                seen.append("served" if outcome in BOTH else outcome)
        return seen[-3:] if "MaxConnections" in limits else seen

    if caller == "web":
        case.configure("service-defaults", "web", UpstreamConfig={"Defaults": {"Limits": limits}})
    else:
        calls.set_ingress(**limits)
    until(outcomes, accept=equals(last))
    until(lambda: calls.answering(caller), accept=equals(BOTH))


@pytest.mark.parametrize("caller", ["web", "ingress"])
@pytest.mark.parametrize(
    ("check", "is_ejected"),
    [
        ({"MaxFailures": 2}, True),
        ({"MaxFailures": 3, "EnforcingConsecutive5xx": 0}, False),
        ({"MaxFailures": 4, "MaxEjectionPercent": 10}, False),
    ],
)
def test_a_failing_instance_is_ejected_for_a_while(
    calls: Calls, case: Case, caller: str, check: dict[str, int], is_ejected: bool
) -> None:
    settings = {"PassiveHealthCheck": {**check, "Interval": "200ms", "BaseEjectionTime": "7s"}}
    if caller == "web":
        case.configure("service-defaults", "web", UpstreamConfig={"Defaults": settings})
    else:
        calls.set_ingress(**settings)
    admin = calls.admins[caller]
    wanted = f"'consecutive_5xx': {check['MaxFailures']}"
    dump = {"resource": "dynamic_active_clusters"}
    until(lambda: wanted in str(admin.api.get("/config_dump", **dump)), accept=equals(True))
    began = time.monotonic()
    if is_ejected:
        until(lambda: calls.answering(caller, v1="500"), accept=equals({"v2"}))
        until(lambda: calls.answering(caller), accept=equals(BOTH))
        assert time.monotonic() - began >= 7
    else:
        assert [calls.answering(caller, v1="500") for _ in range(3)] == [BOTH] * 3


@pytest.mark.parametrize("caller", ["web", "ingress"])
def test_maglev_keeps_each_user_on_an_instance(calls: Calls, case: Case, caller: str) -> None:
    hashed = [{"Field": "header", "FieldValue": "user"}]
    balancer = {"Policy": "maglev", "HashPolicies": hashed}
    case.configure("service-resolver", "api", LoadBalancer=balancer)
    until(lambda: len(calls.answering(caller, user="ann")), accept=equals(1))
    assert {calls.get(caller, user=str(user))[1]["instance"] for user in range(30)} == BOTH


def test_maglev_keeps_a_tcp_caller_on_an_instance(calls: Calls, case: Case) -> None:
    names = {case.service("db", instance=name).id for name in ("db1", "db2")}
    until(lambda: {calls.web.call("db") for _ in range(20)}, accept=equals(names))
    balancer = {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}
    case.configure("service-resolver", "db", LoadBalancer=balancer)
    until(lambda: len({calls.web.call("db") for _ in range(20)}), accept=equals(1))


def test_least_request_avoids_the_busy_instance(calls: Calls, case: Case) -> None:
    def avoids() -> bool:
        with ExitStack() as stack:
            busy = calls.hold(stack, "web")
            return busy in BOTH and calls.answering() == BOTH - {busy}

    balancer = {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 50}}
    case.configure("service-resolver", "api", LoadBalancer=balancer)
    until(avoids, accept=equals(True))


@pytest.mark.parametrize(("policy", "repeats"), [("random", True), ("round_robin", False)])
def test_only_round_robin_rotates(calls: Calls, case: Case, policy: str, repeats: bool) -> None:
    def has_repeats() -> bool:
        with case.connect(calls.ports["web"]) as connection:
            names = []
            for _ in range(30):
                connection.sendall(b"GET /turn HTTP/1.1\r\nHost: a\r\n\r\n")
                connection.recv(4096)
                names.append(_arrived["/turn"])
        return sum(server == other for server, other in pairwise(names)) > 3

    case.configure("service-resolver", "api", LoadBalancer={"Policy": policy})
    until(has_repeats, accept=equals(repeats))


@pytest.mark.parametrize(
    ("condition", "failure"),
    [
        ("gateway-error", "502"),
        ("retriable-4xx", "409"),
        ("envoy-ratelimited", "429 x-envoy-ratelimited true"),
        ("cancelled", "202 grpc-status 1"),
        ("deadline-exceeded", "202 grpc-status 4"),
        ("resource-exhausted", "202 grpc-status 8"),
        ("internal", "202 grpc-status 13"),
        ("unavailable", "202 grpc-status 14"),
        ("gateway-error", "close"),
    ],
)
def test_only_the_named_failure_is_retried(
    calls: Calls, case: Case, condition: str, failure: str
) -> None:
    until(lambda: calls.get(first=failure)[0] != 200, accept=equals(True))
    case.configure("service-router", "api", Routes=[{"Destination": {"RetryOn": [condition]}}])
    until(lambda: calls.get(first=failure)[0], accept=equals(200))
    assert calls.get(first="500")[0] == 500


def _provide(case: Case, **local: str) -> None:
    case.mesh.configure("jwt-provider", "login", JSONWebKeySet={"Local": local})


def _key_file(issuer: Issuer, folder: Path) -> str:
    (folder / "keys").write_text(json.dumps(issuer.documents["/keys"]))
    return str(folder / "keys")


def test_keys_come_from_a_file(calls: Calls, case: Case, tmp_path: Path) -> None:
    def statuses() -> list[set[int]]:
        tokens = (f"Bearer {signer.sign()}" for signer in (issuer, Issuer()))
        return [{calls.get(authorization=token)[0] for _ in range(8)} for token in tokens]

    issuer = Issuer()
    _provide(case, Filename=_key_file(issuer, tmp_path))
    case.configure("service-intentions", "api", JWT={"Providers": [{"Name": "login"}]}, Sources=WEB)
    until(statuses, accept=equals([{200}, {403}]))
    unusable = b64encode(b'{"keys": [{"kty": "RSA", "n": "", "e": ""}]}').decode()
    for broken in ({"Filename": "/missing"}, {"JWKS": unusable}):
        _provide(case, **broken)
        until(statuses, accept=equals([{403}, {403}]))
        _provide(case, Filename=_key_file(issuer, tmp_path))
        until(statuses, accept=equals([{200}, {403}]))


def test_unloadable_keys_do_not_hold_up_a_gateway(calls: Calls, case: Case, tmp_path: Path) -> None:
    issuer = Issuer()
    legacy = calls.web.upstreams["legacy"]
    names = ("legacy", "db")
    token = {"authorization": f"Bearer {issuer.sign()}"}
    jwt = {"Providers": [{"Name": "login"}]}
    _provide(case, Filename="/missing")
    case.configure("service-intentions", "legacy", JWT=jwt, Sources=WEB)
    linked = [{"Name": name} for name in names]
    case.configure("terminating-gateway", case.gateway_name, Services=linked)
    for name in names:
        case.external(name, name)
    case.gateway("terminating", *names, Port=case.mesh.port())
    calls.web.reaches("db", "db")
    until(lambda: legacy.request("GET", "/", headers=token)[0], accept=equals(403))
    case.configure("service-intentions", "db", Sources=[{"Name": "web", "Action": "deny"}])
    calls.web.is_refused("db")
    _provide(case, Filename=_key_file(issuer, tmp_path))
    until(lambda: call(legacy, headers=token))


def test_reset_retries_a_call_whose_sidecar_dies(calls: Calls, case: Case) -> None:
    destination = {"RetryOn": ["reset"], "ResponseHeaders": {"Set": {"routed": "yes"}}}
    case.configure("service-router", "api", Routes=[{"Destination": destination}])
    until(lambda: calls.get()[1].get("routed"), accept=equals("yes"))
    assert calls.get(first="close")[0] == 503  # the called sidecar answers for its application
    with case.connect(calls.ports["web"]) as connection:
        connection.sendall(b"GET /reset HTTP/1.1\r\nHost: a\r\nfirst: hang\r\n\r\n")
        until(lambda: "/reset" in _arrived, accept=equals(True))
        (busy,) = (each for each in calls.instances if each.id == _arrived["/reset"])
        busy.envoy.kill()
        case.callback(busy.start)
        assert connection.recv(4096).startswith(b"HTTP/1.1 200")
