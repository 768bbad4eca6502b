"""Devices as they are built, behind a real agent, the shared Envoy, and a caller's sidecar."""

import asyncio
import http.client
import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from copy import replace
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from proconsul.cli.machine.external_flags import EXTERNAL_FLAGS, external_target
from proconsul.config.goflags import parse
from proconsul.dev.ports import free_port
from proconsul.dev.world import World
from proconsul.domain.mesh.shared_envoy import SHARED_ID, digest_of_secret
from proconsul.host.services.definition import DeclaredUpstream, Definition
from tests.interop.agent_support import OURS, until
from tests.interop.envoy_support import running_envoy
from tests.support.certs import TestAuthority
from tests.support.fake_device import DeviceCertificate, FakeDevice, fake_device, self_signed

pytestmark = [pytest.mark.peer, pytest.mark.ci]

HOST = "hmi.mesh.consul:8080"
"""The name by which a browser calls each device."""
KINDS = ["ipv4", "ipv6", "named", "https", "port-80", "port-443"]
TIMEOUT_S = 60


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: str

    @property
    def received(self) -> dict[str, str]:
        """The headers that the device has got."""
        assert self.status == 200, self.body
        return dict(line.split(": ", 1) for line in self.body.splitlines())


def get(port: int, path: str, *headers: tuple[str, str], host: str = HOST) -> Reply:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.putrequest("GET", path, skip_host=True, skip_accept_encoding=True)
        for name, value in (("Host", host), *headers):
            connection.putheader(name, value)
        connection.endheaders()
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read().decode())


class Factory:
    """One machine with devices that have the definitions of `services add`, and their caller `scada`."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self.folder = folder
        self.devices: dict[str, FakeDevice] = {}
        self.http_port = free_port()
        self.admin_ports: dict[str, int] = {}
        self._services: list[Any] = []
        self._upstreams: dict[str, int] = {}

    def add(self, name: str, *options: str, check: str = "/strict", **device: Any) -> None:
        """Leaves out a device whose address this machine or user lacks."""
        with suppress(OSError):
            self.devices[name] = self._stack.enter_context(fake_device(**device))
        if name not in self.devices:
            return
        target = external_target(
            parse(EXTERNAL_FLAGS, ["-external", self.devices[name].address, *options])
        )
        assert target
        service = Definition(name, name, target.port, check, (), free_port(), external=target)
        service = replace(service, check_interval="1s", shared_envoy=digest_of_secret("a-token"))
        document = service.document()["service"]
        document["connect"]["sidecar_service"]["checks"] = [{"ttl": "1h", "status": "passing"}]
        self._services.append(document)
        self._upstreams[name] = free_port()

    def start(self) -> None:
        ports = {name: free_port() for name in ("grpc", "server", "serf_lan", "serf_wan")}
        upstreams = (DeclaredUpstream(name, "", port) for name, port in self._upstreams.items())
        scada = Definition("scada", "scada", 0, "", tuple(upstreams), free_port())
        defaults = {"kind": "proxy-defaults", "name": "global", "config": {"protocol": "http"}}
        settings = {
            "ports": {**ports, "http": self.http_port, "dns": -1},
            "services": [*self._services, scada.document()["service"]],
            "config_entries": {"bootstrap": [defaults]},
        }
        world = self._stack.enter_context(World.empty(self.folder))
        world.run_agent("agent", OURS, settings, "-dev")
        until(lambda: self._status(self.http_port, "/v1/config/proxy-defaults/global") == 200)
        runner = self._stack.enter_context(asyncio.Runner())
        envoys = AsyncExitStack()
        self._stack.callback(lambda: runner.run(envoys.aclose()))
        for proxy_id in (SHARED_ID, "scada-sidecar-proxy"):
            envoy = running_envoy(proxy_id, ports["grpc"], self.folder)
            self.admin_ports[proxy_id] = runner.run(envoys.enter_async_context(envoy)).admin[1]

    def port_of(self, name: str) -> int:
        """Returns the caller's port for a device, once calls arrive there."""
        if name not in self.devices:
            pytest.skip(f"this machine or user lacks the address for {name}")
        until(lambda: self._status(self._upstreams[name], "/") == 200)
        return self._upstreams[name]

    def check_of(self, name: str) -> dict[str, str]:
        checks = get(self.http_port, "/v1/agent/checks", host="localhost").body
        check: dict[str, str] = json.loads(checks)[f"service:{name}"]
        return check

    def dial(self, name: str, text: bytes) -> subprocess.CompletedProcess[bytes]:
        command = [*OURS, "connect", "dial", f"-http-addr=127.0.0.1:{self.http_port}"]
        command += ["-service=scada", name]
        return subprocess.run(
            command, input=text, capture_output=True, timeout=TIMEOUT_S, check=False
        )

    @staticmethod
    def _status(port: int, path: str) -> int:
        try:
            return get(port, path, host="localhost").status
        except OSError, http.client.HTTPException:
            return 0


KEY = ec.generate_private_key(ec.SECP256R1())
"""Of the pinned certificates."""


@pytest.fixture(scope="module")
def factory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Factory]:
    folder = tmp_path_factory.mktemp("devices")
    plain = self_signed(folder, key=KEY)
    expired = self_signed(folder, days_left=-1, key=KEY)
    signed = TestAuthority(folder).issue("hmi", ["hmi.test"])
    (folder / "signed.pem").write_text(
        Path(signed.certificate).read_text() + Path(signed.key).read_text()
    )
    with ExitStack() as stack:
        site = Factory(stack, folder)
        site.add("ipv4")
        site.add("ipv6", host="::1")
        site.add("named", host="localhost")
        site.add("port-80", host="127.80.0.117", port=80)
        site.add("verbose", "-proxy-headers")
        pinned = ("-tls-pin", plain.pin)
        site.add("port-443", *pinned, host="127.80.0.117", port=443, tls=plain.context())
        site.add("pinned", *pinned, tls=plain.context())
        site.add("expired", "-tls-pin", expired.pin, check="", tls=expired.context())
        verified = ("-tls-ca-file", signed.ca, "-tls-server-name", "hmi.test")
        site.add(
            "https", *verified, tls=DeviceCertificate(str(folder / "signed.pem"), "").context()
        )
        site.devices["https"].authority = f"hmi.test:{site.devices['https'].server_port}"
        site.start()
        yield site


def test_a_device_gets_only_the_callers_own_headers(factory: Factory) -> None:
    port = factory.port_of("ipv4")
    own = {"Cookie": "x" * 900, "X-Request-Id": "job-7", "X-Forwarded-For": "192.0.2.1"}
    host = {"Host": factory.devices["ipv4"].address}
    assert get(port, "/strict", *own.items()).received == host | own
    of_the_edge = [("X-Envoy-External-Address", "192.0.2.1"), ("X-Forwarded-For", "192.0.2.1")]
    assert get(port, "/strict", *of_the_edge).received == host


@pytest.mark.parametrize("name", ["ipv4", "verbose"])
def test_a_forged_certificate_never_reaches_a_device(factory: Factory, name: str) -> None:
    forged = [("X-Forwarded-Client-Cert", "URI=forged"), ("X_Forwarded_Client_Cert", "URI=forged")]
    reply = get(factory.port_of(name), "/", *forged, *forged)
    assert reply.received
    assert "forged" not in reply.body


def test_a_device_can_ask_for_the_headers_of_proxies(factory: Factory) -> None:
    received = get(factory.port_of("verbose"), "/").received
    assert received["x-forwarded-client-cert"].endswith("/svc/scada")
    assert {"x-request-id", "x-forwarded-proto"} < received.keys()
    assert received["Host"] == factory.devices["verbose"].address


@pytest.mark.parametrize("name", KINDS)
def test_host_origin_and_referer_name_the_device(factory: Factory, name: str) -> None:
    page = [("Origin", f"http://{HOST}"), ("Referer", f"http://{HOST}/a?b=http://{HOST}")]
    reply = get(factory.port_of(name), "/strict", *page)
    device = factory.devices[name]
    own = f"{device.scheme}://{device.authority}"
    referer = f"{own}/a?b=http://{HOST}"
    assert reply.received == {"Host": device.authority, "Origin": own, "Referer": referer}
    until(lambda: factory.check_of(name)["Status"] == "passing")


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("HMI.mesh.consul:8080", "HTTP://hmi.MESH.consul:8080"),
        ("hmi.mesh.consul:80", "http://hmi.mesh.consul"),
        ("hmi.mesh.consul", "http://hmi.mesh.consul:80"),
        ("hmi.example.com", "https://hmi.example.com"),
        ("hmi.example.com:443", "https://hmi.example.com"),
        ("[::1]:8080", "http://[::1]:8080"),
        ("[::1]", "http://[::1]"),
    ],
)
def test_any_spelling_of_the_requests_host_matches(
    factory: Factory, host: str, origin: str
) -> None:
    page = [("Origin", origin), ("Referer", f"{origin}/")]
    assert get(factory.port_of("ipv4"), "/strict", *page, host=host).status == 200


@pytest.mark.parametrize("header", ["Origin", "Referer"])
def test_another_sites_origin_stays_so_that_the_device_refuses_it(
    factory: Factory, header: str
) -> None:
    port = factory.port_of("ipv4")
    for foreign in (
        "http://evil.test",
        "http://hmi.mesh.consul",
        "http://hmi.mesh.consul:808",
        "http://hmi.mesh.consul:18080",
        "http://hmi-mesh.consul:8080",
        "http://xhmi.mesh.consul:8080",
        "http://hmi.mesh.consul.evil.test:8080",
        f"http://evil.test/http://{HOST}",
        f"ftp://{HOST}",
        "null",
    ):
        assert get(port, "/", (header, foreign)).received[header] == foreign
        assert get(port, "/strict", (header, foreign)).status == 403


def test_no_mixture_of_origins_passes_for_the_devices_own(factory: Factory) -> None:
    own = f"http://{HOST}"
    for origins in (
        [own, "http://evil.test"],
        ["http://evil.test", own],
        [f"{own}/", "http://evil.test"],
        [f"{own}@evil.test"],
        [f"{own}.evil.test"],
    ):
        headers = [("Origin", origin) for origin in origins]
        assert get(factory.port_of("ipv4"), "/", *headers).received["Origin"] == ",".join(origins)


@pytest.mark.parametrize("name", ["ipv4", "https"])
@pytest.mark.parametrize(("origin", "status"), [(f"http://{HOST}", b"101"), ("null", b"403")])
def test_a_websocket_opens_only_from_the_devices_own_page(
    factory: Factory, name: str, origin: str, status: bytes
) -> None:
    upgrade = f"Host: {HOST}\r\nOrigin: {origin}\r\nConnection: Upgrade\r\nUpgrade: websocket"
    address = ("127.0.0.1", factory.port_of(name))
    with socket.create_connection(address, TIMEOUT_S) as browser, browser.makefile("rb") as lines:
        browser.sendall(f"GET /strict HTTP/1.1\r\n{upgrade}\r\n\r\n".encode())
        assert lines.readline().split()[1] == status
        if status == b"101":
            http.client.parse_headers(lines)
            browser.sendall(b"frame\n")
            assert lines.readline() == b"frame\n"


def redirected(factory: Factory, name: str, value: str, header: str = "Location") -> str:
    """Returns the header as the caller gets it."""
    reply = get(factory.port_of(name), f"/?{urlencode({header: value})}", ("Link", value))
    assert reply.received["Link"] == value  # The body has the same text.
    assert "x-proconsul-dialled" not in reply.headers
    return reply.headers[header]


@pytest.mark.parametrize("name", KINDS)
def test_a_redirect_to_the_device_leads_back_through_the_mesh(factory: Factory, name: str) -> None:
    factory.port_of(name)
    device = factory.devices[name]
    own = f"{device.scheme}://{device.authority}"
    for location, path in {
        f"{own}/login?next={own}/#top": f"/login?next={own}/#top",
        f"{own.upper()}/Login": "/Login",
        f"{device.scheme}://{device.address}/login": "/login",
        f"//{device.authority}/login": "/login",
        own: "/",
        f"{own}?a": "/?a",
        f"{own}//evil.test/": "/.//evil.test/",
        f"{own}/\\evil.test/": "/./\\evil.test/",
    }.items():
        assert redirected(factory, name, location) == path
    assert redirected(factory, name, f"{own}/a", "Content-Location") == "/a"
    assert redirected(factory, name, f"5; URL={own}/a", "Refresh") == "5; URL=/a"


@pytest.mark.parametrize(
    ("name", "host"),
    [("named", "127.0.0.1"), ("named", "localhost."), ("ipv6", "[0:0:0:0:0:0:0:0001]")],
)
def test_a_device_may_use_another_name_for_itself(factory: Factory, name: str, host: str) -> None:
    factory.port_of(name)
    location = f"http://{host}:{factory.devices[name].server_port}/login"
    assert redirected(factory, name, location) == "/login"


def test_any_other_redirect_stays(factory: Factory) -> None:
    address = factory.devices["ipv4"].address
    for location in (
        "login",
        "/login",
        "../login",
        "//sso.test/",
        f"https://sso.test/?next=http://{address}/",
        f"https://{address}/",
        "http://127.0.0.1/",
        f"http://{address}0/",
        f"http://{address}@evil.test/",
        f"http://{address}.evil.test/",
        f"http://{address.replace('.', '-')}/",
    ):
        assert redirected(factory, "ipv4", location) == location


@pytest.mark.parametrize("header", ["Location", "Content-Location"])
def test_each_of_several_headers_is_judged_alone(factory: Factory, header: str) -> None:
    own = f"http://{factory.devices['ipv4'].address}"
    values = [(header, f"{own}/a"), (header, "http://other.test/b")]
    cookies = [("Set-Cookie", f"next={own}/"), ("Set-Cookie", "b=2")]
    reply = get(factory.port_of("ipv4"), f"/?{urlencode([*values, *cookies])}")
    assert ",".join(reply.headers.get_all(header, [])) == "/a,http://other.test/b"
    assert reply.headers.get_all("Set-Cookie") == [value for _, value in cookies]


def test_devices_share_the_memory_of_their_script(factory: Factory) -> None:
    factory.port_of("ipv4")
    factory.port_of("named")
    statistics = get(factory.admin_ports[SHARED_ID], "/stats?filter=lua_vm_count").body
    assert statistics == "lua.lua_vm_count: 2\n"  # for the main thread and the only worker


@pytest.mark.parametrize("name", ["pinned", "expired"])
def test_envoy_and_the_check_accept_the_pinned_certificate_and_no_other(
    factory: Factory, name: str
) -> None:
    """The other certificate even has the same key. These sidecars get calls whatever the check says."""
    port = factory.port_of(name)
    assert get(port, "/strict").status == 200
    until(lambda: factory.check_of(name)["Status"] == "passing")
    other = self_signed(factory.folder, key=KEY)
    factory.devices[name].tls = other.context()
    refusal = get(port, "/")
    assert refusal.status == 503
    assert "reset before headers" in refusal.body
    until(lambda: factory.check_of(name)["Status"] == "critical")
    assert f"{other.pin} is not the pinned one" in factory.check_of(name)["Output"]


@pytest.mark.parametrize(
    ("text", "responses"),
    [(b"GET /slow HTTP/1.0\r\n\r\n", 1), (b"GET /slow HTTP/1.1\r\nHost: hmi\r\n\r\n" * 2, 2)],
)
def test_dial_prints_the_responses_although_its_input_has_ended(
    factory: Factory, text: bytes, responses: int
) -> None:
    factory.port_of("ipv4")
    result = factory.dial("ipv4", text)
    assert (result.returncode, result.stderr) == (0, b"")
    assert result.stdout.count(b" 200 OK\r\n") == result.stdout.count(b"127.0.0.1:") == responses


def test_dial_fails_if_its_input_ends_within_a_request(factory: Factory) -> None:
    factory.port_of("ipv4")
    result = factory.dial("ipv4", b"GET /slow HTTP/1.0\r\n")
    assert (result.returncode, result.stdout) == (1, b"")
    assert b"no complete HTTP request" in result.stderr
