"""All five extensions in real sidecars at a real agent. `web` calls `db`."""

import hashlib
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from tests.interop.agent_support import until
from tests.interop.extension_support import Callees, teapot_module
from tests.interop.test_envoy_sidecars import Connection, Sidecars, status, status_on
from tests.support.extension_entries import Extension, authz, defaults, lua, otel, override, wasm

pytestmark = [pytest.mark.peer, pytest.mark.ci]
BROKEN = "this is not Lua"


class ExtendedSidecars(Sidecars):
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        super().__init__(stack, folder)
        self.callees = Callees(stack)
        self.grpc = {"URI": f"127.0.0.1:{self.callees.grpc_port}", "Timeout": "20s"}
        self.start("db")
        self.port = self.caller("web", "db", Config={"protocol": "tcp"})

    def extend(self, *extensions: Extension, **fields: Any) -> None:
        self.api("PUT", "/v1/config", defaults("db", *extensions, **fields))

    def responds(self, code: int, path: str = "/") -> None:
        until(lambda: status(self.port, path) == code)

    def reports(self, text: str) -> None:
        until(lambda: text in str(self.api("GET", "/v1/agent/proxy-problems")), not_yet=(OSError,))

    def serve(self, name: str, port: int) -> None:
        self.application_port = port
        self.start(name)


def responding(code: int, **arguments: Any) -> Extension:
    return lua(f'call:respond({{[":status"] = "{code}"}}, "")', **arguments)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExtendedSidecars]:
    with ExitStack() as stack:
        yield ExtendedSidecars(stack, tmp_path_factory.mktemp("extensions"))


@pytest.fixture
def mesh(shared: ExtendedSidecars) -> Iterator[ExtendedSidecars]:
    """The status 202 shows that Envoy has nothing of an earlier test."""
    shared.callees.denies_all = False
    shared.extend(responding(202))
    shared.responds(202)
    shared.extend()
    shared.responds(200)
    yield shared
    for envoy in ("db", "web"):
        counters = shared.api(
            "GET", "/stats?format=json&filter=deprecated_feature_use", envoy=envoy
        )
        assert counters["stats"] == [{"name": "runtime.deprecated_feature_use", "value": 0}]


def test_lua_knows_the_true_caller_and_cuts_no_connection(mesh: ExtendedSidecars) -> None:
    connection = mesh.established(mesh.port)
    name = 'call:streamInfo():dynamicMetadata():get("consul")["service"]'
    mesh.extend(lua(f'call:respond({{[":status"] = {name} == "web" and "201" or "500"}}, "")'))
    mesh.responds(201)
    forged = {"x-forwarded-client-cert": "By=a;Hash=0;URI=spiffe://a/ns/default/dc/dc1/svc/admin"}
    assert status(mesh.port, "/", **forged) == 201
    assert status_on(connection) == 200


def test_a_caller_cannot_pass_a_required_script_by_making_it_fail(mesh: ExtendedSidecars) -> None:
    denial = 'call:respond({[":status"] = "401"}, "")'
    script = f'call:body() if call:headers():get("key"):lower() ~= "right" then {denial} end'
    mesh.extend(lua(script, required=True))
    until(lambda: status(mesh.port, key="wrong") == 401)
    assert status(mesh.port, key="right") == 200
    assert status(mesh.port) == 500
    with closing(Connection("127.0.0.1", mesh.port, timeout=20)) as connection:
        connection.request("GET", "/", body="The script has to wait for this.")
        assert connection.getresponse().status == 500


def test_envoys_version_chooses_among_variants(mesh: ExtendedSidecars) -> None:
    old = responding(500, required=True) | {"EnvoyVersion": "< 1.30"}
    mesh.extend(old, responding(201, required=True) | {"EnvoyVersion": "~> 1.30"})
    mesh.responds(201)
    mesh.extend(old)
    mesh.responds(0)
    mesh.reports("its constraints exclude")


def test_a_wasm_module_runs_and_only_a_required_one_denies_without_its_file(
    mesh: ExtendedSidecars, tmp_path: Path
) -> None:
    (tmp_path / "teapot.wasm").write_bytes(teapot_module())
    teapot = {"Local": {"Filename": str(tmp_path / "teapot.wasm")}}
    missing = {"Local": {"Filename": str(tmp_path / "missing.wasm")}}
    mesh.extend(wasm(teapot))
    mesh.responds(418)
    mesh.extend(wasm(missing, required=True))
    mesh.responds(0)
    mesh.extend(wasm(missing))
    mesh.responds(200)
    mesh.extend(wasm(teapot, "tcp", required=True), Protocol="tcp")
    mesh.responds(0)
    assert mesh.api("GET", "/v1/agent/proxy-problems") == {}


def test_an_authorizer_decides_and_denies_while_it_is_missing(mesh: ExtendedSidecars) -> None:
    mesh.extend(authz("Http", {"URI": f"localhost:{mesh.callees.http_port}"}))
    mesh.responds(401, "/secret")
    mesh.responds(200)
    mesh.extend(authz("Http", {"URI": f"127.0.0.1:{free_port()}"}))
    mesh.responds(403)
    mesh.extend(authz("Grpc", mesh.grpc))
    mesh.responds(402, "/secret")
    assert status(mesh.port) == 200
    assert mesh.callees.checks[-1].metadata_context.filter_metadata["consul"]["service"] == "web"
    mesh.extend(authz("Grpc", {"Service": {"Name": "nobody"}}))
    mesh.responds(403)


def test_a_refused_script_does_not_keep_an_authorizer_away(mesh: ExtendedSidecars) -> None:
    mesh.extend(lua(BROKEN), authz("Grpc", mesh.grpc))
    mesh.responds(402, "/secret")
    mesh.reports("builtin/lua is left out of public_listener")
    mesh.extend(lua(BROKEN, required=True), authz("Grpc", mesh.grpc))
    mesh.responds(0)
    mesh.reports("denies the calls")


def test_a_tcp_authorizer_ends_the_connections_that_it_has_not_checked(
    mesh: ExtendedSidecars,
) -> None:
    mesh.extend(authz("Http"), Protocol="tcp")
    mesh.responds(0)
    mesh.reports("cannot check TCP")
    mesh.extend(Protocol="tcp")
    unchecked = mesh.established(mesh.port)
    mesh.extend(authz("Grpc", mesh.grpc), Protocol="tcp")
    until(lambda: status_on(unchecked) == 0)
    checked = mesh.established(mesh.port)
    mesh.callees.denies_all = True
    assert status(mesh.port) == 0
    mesh.extend(Protocol="tcp")
    mesh.responds(200)
    assert status_on(checked) == 200


def test_a_patch_takes_effect_and_a_refused_one_does_not_freeze_intentions(
    mesh: ExtendedSidecars,
) -> None:
    mesh.extend(override("inbound cluster-load-assignment", "/endpoints"))
    mesh.responds(503)
    refused = override("inbound route", "/request_headers_to_remove", [":path"])
    mesh.extend(refused | {"Required": True})
    mesh.responds(403)
    mesh.extend(refused)
    mesh.responds(200)
    intention = mesh.intend("web", "db", "deny")
    mesh.responds(403)
    mesh.api("DELETE", f"/v1/connect/intentions/{intention}")


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_a_collector_receives_access_logs(mesh: ExtendedSidecars, protocol: str) -> None:
    config = {
        "Attributes": {"number": 7},
        "BufferFlushInterval": "50ms",
        "RetryPolicy": {"NumRetries": 2},
    }
    body = f"{protocol} %UPSTREAM_CLUSTER% %PROTOCOL%"
    mesh.extend(otel(mesh.grpc["URI"], Body=body, **config), Protocol=protocol)
    record = {"http": "http local_app HTTP/1.1", "tcp": "tcp local_app -"}[protocol]
    until(lambda: status(mesh.port) == 200 and record in str(mesh.callees.exports))
    assert 'string_value: "7"' in str(mesh.callees.exports)


@pytest.mark.nightly
def test_services_of_the_mesh_are_targets_without_being_upstreams(mesh: ExtendedSidecars) -> None:
    mesh.serve("opa", mesh.callees.grpc_port)
    mesh.serve("files", mesh.callees.http_port)
    mesh.extend(authz("Grpc", {"Service": {"Name": "opa"}, "Timeout": "20s"}))
    mesh.responds(402, "/secret")
    mesh.extend(authz("Http", {"Service": {"Name": "files"}, "Timeout": "20s"}))
    mesh.responds(401, "/secret")
    uri = {"Service": {"Name": "files"}, "URI": "https://files/teapot.wasm", "Timeout": "20s"}
    mesh.extend(wasm({"Remote": {"HttpURI": uri, "SHA256": "0" * 64}}, required=True))
    mesh.responds(503)
    checksum = hashlib.sha256(teapot_module()).hexdigest()
    mesh.extend(wasm({"Remote": {"HttpURI": uri, "SHA256": checksum}}))
    mesh.responds(418)


@pytest.mark.nightly
def test_a_denied_tcp_caller_never_reaches_the_application(mesh: ExtendedSidecars) -> None:
    mesh.api("PUT", "/v1/config", defaults("mail", authz("Grpc", mesh.grpc), Protocol="tcp"))
    mesh.callees.denies_all = True
    mesh.callees.checks.clear()
    with socket.create_server(("127.0.0.1", 0)) as application:
        mesh.serve("mail", application.getsockname()[1])
        port = mesh.caller("sender", "mail")
        until(lambda: status(port) == 0 and bool(mesh.callees.checks))
        application.setblocking(False)
        with pytest.raises(BlockingIOError):
            application.accept()
        mesh.callees.denies_all = False
        application.settimeout(60)
        with socket.create_connection(("127.0.0.1", port)) as caller:
            caller.sendall(b"hello")
            application.accept()[0].close()
