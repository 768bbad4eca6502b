"""Proxies without agents: the public gRPC methods, and xDS from the catalog for real Envoys."""

import json
import queue
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import Any

import grpc
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryRequest

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER
from proconsul.rpc.grpc.public import DELTA_ADS
from tests.interop import dataplane_support as d
from tests.interop.agent_support import OURS, until
from tests.interop.dataplane_support import NODE, DataplaneServer
from tests.interop.envoy_support import envoy_binary
from tests.interop.test_envoy_sidecars import Application, status
from tests.support.protobuf_wire import ProtoReader


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DataplaneServer]:
    path = tmp_path_factory.mktemp("dataplane")
    sink = {"type": "file", "format": "json", "path": str(path / "audit.json")}
    with d.running_site(OURS, path, audit={"enabled": True, "sink": {"file": sink}}) as running:
        yield running


def xds(site: DataplaneServer, name: str, token: str) -> Any:
    """Opens the stream of a pod, which asks for its clusters and listeners."""
    requests: queue.Queue[bytes | None] = queue.Queue()
    for kind in CLUSTER, LISTENER:
        request = DeltaDiscoveryRequest(type_url=kind, node={"id": f"{name}-pod"})
        request.node.metadata.update({"namespace": "default", "node_name": NODE})
        requests.put(request.SerializeToString())
    metadata = (("x-consul-token", token),)
    call = site.channel.stream_stream(DELTA_ADS)(iter(requests.get, None), 60, metadata)
    call.add_done_callback(lambda _: requests.put(None))
    return call


def end_of(call: Any) -> str:
    with pytest.raises(grpc.RpcError):
        list(call)
    return str(call.code().name)


def test_methods_respond_as_consul_was_recorded_to(site: DataplaneServer) -> None:
    assert d.transcript(site) == json.loads(d.RECORDING.read_text())


@pytest.mark.parametrize("method", [d.FEATURES, d.SERVERS, d.ROOTS])
@pytest.mark.parametrize("token", ["", "anonymous", "00000000-0000-0000-0000-000000000002", "deny"])
def test_a_token_that_everybody_knows_authenticates_nobody(
    site: DataplaneServer, method: str, token: str
) -> None:
    assert isinstance(site.call(method, {}, site.put("acl/token", {})["SecretID"]), bytes)
    assert site.call(method, {}, token) == "UNAUTHENTICATED"


def test_logins_and_denials_are_audited_without_secrets(site: DataplaneServer) -> None:
    assert site.call(d.FEATURES, {}) == "UNAUTHENTICATED"
    token = site.login("audited")
    site.call(d.LOGOUT, {1: token})

    def logged() -> str:
        return "".join(path.read_text() for path in site.server.path.parent.glob("audit*"))

    until(lambda: all(method in logged() for method in (d.FEATURES, d.LOGIN, d.LOGOUT)))
    assert token not in logged()
    assert "eyJ" not in logged()


def test_dns_shows_what_the_token_of_the_call_may_read(site: DataplaneServer) -> None:
    site.put("catalog/register", {"Node": "n", "Address": "10.9.8.7", "Service": {"Service": "db"}})
    query = {1: d.dns_query("db.service.consul"), 2: 2}
    token = site.login("reader")
    found = [bytes((10, 9, 8, 7)) in site.call(d.DNS, query, secret) for secret in ("", token) * 3]
    assert found == [False, True] * 3


def test_the_bootstrap_has_the_access_logs(site: DataplaneServer) -> None:
    site.register("logged", AccessLogs={"Enabled": True})
    response = ProtoReader(site.call(d.BOOTSTRAP, {2: NODE, 6: "logged-pod"}, site.login("logged")))
    assert json.loads(response.string(9))["name"] == "envoy.access_loggers.stdout"
    assert response.string(10) == "logged"


@pytest.mark.parametrize(
    "kind",
    ["connect-proxy", "mesh-gateway", "api-gateway", "ingress-gateway", "terminating-gateway"],
)
def test_a_stream_waits_for_its_registration_and_ends_with_it(
    site: DataplaneServer, kind: str
) -> None:
    token = site.login(kind)
    if kind == "api-gateway":  # its token must also read the routes
        template = {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": kind}}
        token = site.put("acl/token", {"TemplatedPolicies": [template]})["SecretID"]
    call = xds(site, kind, token)
    until(lambda: f"proxy {kind}-pod connected" in site.server.log())
    site.register(kind, kind)
    assert CLUSTER.encode() in next(call)
    assert end_of(xds(site, kind, site.login("other"))) == "PERMISSION_DENIED"
    site.put("catalog/deregister", {"Node": NODE, "ServiceID": f"{kind}-pod"})
    assert end_of(call) == "NOT_FOUND"


def test_only_an_admitted_stream_outlasts_its_token_or_its_permission(
    site: DataplaneServer,
) -> None:
    site.register("brief")
    secret = site.login("brief")
    token = site.put("acl/token", {"ServiceIdentities": [{"ServiceName": "brief"}]})
    waiting = xds(site, "absent", secret)
    served = xds(site, "brief", secret)
    demoted = xds(site, "brief", token["SecretID"])
    assert next(served)
    assert next(demoted)
    site.call(d.LOGOUT, {1: secret})
    site.put(f"acl/token/{token['AccessorID']}", {"ServiceIdentities": [{"ServiceName": "other"}]})
    assert end_of(waiting) == "PERMISSION_DENIED"
    until(lambda: "brief-pod: its token is refused" in site.server.log())
    assert end_of(xds(site, "brief", secret)) == "PERMISSION_DENIED"
    site.put("catalog/deregister", {"Node": NODE, "ServiceID": "brief-pod"})
    assert {end_of(call) for call in (served, demoted)} == {"NOT_FOUND"}


@pytest.mark.ci
@pytest.mark.peer
def test_real_envoys_follow_intentions_and_central_defaults(
    site: DataplaneServer, tmp_path: Path
) -> None:
    address = site.server.address
    upstream = free_port()
    with ExitStack() as stack:
        application = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Application))
        threading.Thread(target=application.serve_forever, daemon=True).start()
        stack.callback(application.shutdown)
        site.register("api", port=free_port(), LocalServicePort=application.server_port)
        site.register(
            "front",
            port=free_port(),
            Upstreams=[{"DestinationName": "api", "LocalBindPort": upstream}],
        )
        for name in "api", "front":
            command = (
                *OURS, "connect", "envoy", f"-node-name={NODE}", f"-proxy-id={name}-pod",
                f"-token={site.login(name)}", f"-http-addr={address}:8500", f"-grpc-addr=https://{address}:8502",
                f"-grpc-ca-file={site.ca_file}", "-tls-server-name=server.dc1.consul",
                f"-envoy-binary={envoy_binary()}", f"-admin-bind=127.0.0.1:{free_port()}",
                "--", "--concurrency", "1", "-l", "warn",
            )  # fmt: skip
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)).kill)

        def intend(action: str) -> None:
            site.put("connect/intentions/exact?source=front&destination=api", {"Action": action})

        intend("allow")
        until(lambda: status(upstream) == 200)
        intend("deny")
        until(lambda: status(upstream) == 0)
        site.put("config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        until(lambda: status(upstream) == 403)
