"""`connect dial` and the built-in proxy's upstreams: whom they dial, whom they believe, and what they say."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from copy import replace
from itertools import product
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import AsyncMock

import pytest

from proconsul.cli.main import main
from proconsul.client.models import AgentService
from proconsul.client.settings import read_settings
from proconsul.domain.catalog.types import MESH_GATEWAY, META_WAN_FEDERATION
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.mesh.builtin_proxy import dialer, single_call
from proconsul.mesh.builtin_proxy.admission import AdmissionWait
from proconsul.mesh.builtin_proxy.config import from_registration
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.builtin_proxy.single_call import SingleCall
from proconsul.mesh.envoy.names import datacenter_hint
from proconsul.net import trust
from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import server_handshake
from proconsul.util.command_errors import CommandError
from tests.support.mesh_signers import Signer
from tests.support.waiting import eventually
from tests.unit.cli.cli_support import Agent, fake_agent

FEDERATION = Signer.root()
SIGNERS = {"dc1": FEDERATION, "dc2": FEDERATION, "shop1": Signer.root(), "shop2": Signer.root()}
SSH = CalledService("ssh")
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
NOBODY = {"Node": {"Address": "127.0.0.1"}, "Service": {"Port": 1}}
"""An instance at which nothing listens."""
CRITICAL = NOBODY | {"Checks": [{"Status": "critical"}]}


async def greet(stream: PushStream) -> None:
    await stream.write(b"hello")
    await stream.write_eof()
    while await stream.read():
        pass


class Mesh:
    """An agent in dc1, and one port that is both its gateway and the service behind it."""

    def __init__(self, agent: Agent, output: Path) -> None:
        self.agent = agent
        self.output = output
        self.leaf = FEDERATION.leaf("ssh")
        self.application: Callable[[PushStream], Awaitable[None]] = greet
        self.server = TcpServer(self._serve, name="ssh")
        self.port = 0
        self.warnings: list[str] = []
        self.selected_hints: list[str | None] = []
        own = FEDERATION.leaf("admin")
        branches = {name: SIGNERS[name].pem for name in ("shop1", "shop2")} | {"shop3": ""}
        self.respond(
            "agent/connect/ca/leaf/admin",
            {
                "CertPEM": own.cert_pem,
                "PrivateKeyPEM": own.private_key_pem,
                "Service": "admin",
                "ServiceURI": f"{FEDERATION.trust.uri}/ns/default/dc/dc1/svc/admin",
            },
        )
        roots = {"TrustDomain": FEDERATION.trust.host, "Roots": [{"RootCert": FEDERATION.pem}]}
        self.respond("agent/connect/ca/roots", roots)
        self.respond(
            "agent/connect/ca/anchors", {"Certificates": FEDERATION.pem, "Branches": branches}
        )
        self.respond("connect/intentions/check", {"Allowed": True})
        self.respond("internal/intentions/narrowest", "", 404)
        self.respond("health/connect/ssh", [NOBODY])
        self.respond("internal/mesh/barriers", "", 404)
        self.respond("health/service/mesh-gateway", [])
        self.respond("catalog/services", {})
        self.respond("catalog/datacenters", list(SIGNERS))

    def respond(self, path: str, body: Any, status: int = 200) -> None:
        self.agent.responses[f"/v1/{path}"] = (status, body)

    def entry(self, **service: Any) -> dict[str, Any]:
        return {"Node": {"Address": "127.0.0.1"}, "Service": {"Port": self.port, **service}}

    def has_gateway(self, name: str = MESH_GATEWAY, *, federates: bool = True) -> None:
        meta = {META_WAN_FEDERATION: "1"} if federates else {}
        self.respond(f"health/service/{MESH_GATEWAY}", [])
        self.respond(f"health/service/{name}", [self.entry(Kind=MESH_GATEWAY, Meta=meta)])
        self.respond("catalog/services", {name: []})

    def leads_to(self, first: str, *failover: str, mode: str = "") -> None:
        targets = {
            name: {"ID": name, "Service": "ssh", "Datacenter": name, "MeshGateway": {"Mode": mode}}
            for name in (first, *failover)
        }
        node = {"Resolver": {"Target": first, "Failover": {"Targets": failover}}}
        chain = {"StartNode": "start", "Nodes": {"start": node}, "Targets": targets}
        self.respond("discovery-chain/ssh", {"Chain": chain})

    def answers_as(self, datacenter: str, signer: str = "", service: str = "ssh") -> None:
        self.leaf = SIGNERS[signer or datacenter].leaf(service, datacenter=datacenter)

    async def call(self, callee: CalledService = SSH, input_path: str = os.devnull) -> str:
        """Returns the output, or the error."""
        files = os.open(input_path, os.O_RDONLY), os.open(self.output, _NEW_FILE)
        try:
            await SingleCall("admin", read_settings(), files, self.warnings.append).run(callee, 5)
        except CommandError as error:
            return str(error)
        finally:
            for descriptor in files:
                os.close(descriptor)
        return self.output.read_text()

    async def _serve(self, stream: PushStream) -> None:
        context = trust.server_context([FEDERATION.pem], verify=True)
        trust.load_pair(context, self.leaf.cert_pem, self.leaf.private_key_pem)
        context.set_alpn_protocols([datacenter_hint("dc1")])
        with suppress(StreamError):
            deadline = asyncio.get_running_loop().time() + 30
            caller = await server_handshake(stream, context, deadline=deadline)
            self.selected_hints.append(caller.peer.alpn)
            await self.application(caller)
            await caller.aclose()


@pytest.fixture
async def mesh(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> AsyncIterator[Mesh]:
    with fake_agent(monkeypatch) as agent:
        found = Mesh(agent, tmp_path / "output")
        await found.server.start("127.0.0.1", 0)
        found.port = found.server.address[1]
        found.has_gateway()
        yield found
        await found.server.aclose()


@pytest.mark.parametrize("called", ["dc2", "shop1"])
async def test_only_the_named_service_of_the_called_site_under_its_own_root_is_believed(
    mesh: Mesh, called: str
) -> None:
    mesh.leads_to(called)
    sites = ("dc2", "shop1", "shop2")
    for claimed, signer, service in (*product(sites, sites, ["ssh"]), (called, called, "till")):
        mesh.answers_as(claimed, signer, service)
        is_genuine = (claimed, signer, service) == (called, called, "ssh")
        assert (await mesh.call() == "hello") == is_genuine, (claimed, signer, service)


@pytest.mark.parametrize(
    ("called", "is_ended"),
    [
        ({"dc2": {"Total": 1, "Services": {"ssh": 1}}}, True),
        ({"dc2": {"Total": 1, "Services": {"db": 1}}, "dc1": {"Total": 1}}, False),
    ],
)
async def test_a_call_ends_when_a_machine_of_the_called_service_is_revoked(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, called: dict[str, Any], is_ended: bool
) -> None:
    async def outlast_revocation(stream: PushStream) -> None:
        await stream.write(b"hello")
        polls = len(mesh.agent.requests)
        mesh.respond("agent/connect/ca/anchors", {"Called": called})
        await eventually(lambda: len(mesh.agent.requests) > polls + 5 or call.done())
        await stream.write_eof()

    monkeypatch.setattr(single_call, "CUTOFFS_S", 0.001)
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    mesh.application = outlast_revocation
    call = asyncio.create_task(mesh.call())
    assert ("has lost its access" if is_ended else "hello") in await call


async def test_another_mesh_under_the_same_root_is_not_believed(mesh: Mesh) -> None:
    mesh.leads_to("dc2")
    mesh.leaf = replace(FEDERATION, trust=SigningId("other")).leaf("ssh", datacenter="dc2")
    assert "the certificate of spiffe://other.consul" in await mesh.call()


async def test_the_catalog_of_a_branch_cannot_hide_its_forged_certificate(mesh: Mesh) -> None:
    mesh.leads_to("shop1")
    mesh.answers_as("dc2", "shop1")
    mesh.respond("health/connect/ssh", [])
    assert "the certificate of spiffe://t.consul/ns/default/dc/dc2/" in await mesh.call()


async def test_a_branch_without_a_published_root_is_not_called(mesh: Mesh) -> None:
    mesh.leads_to("shop3")
    mesh.answers_as("shop3", "dc1")
    assert "shop3 has not published its root" in await mesh.call()


async def test_the_plain_roots_count_only_if_the_servers_have_no_anchors(mesh: Mesh) -> None:
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    mesh.respond("agent/connect/ca/anchors", "No cluster leader", 500)
    assert "Cannot get the roots" in await mesh.call()
    mesh.respond("agent/connect/ca/anchors", "", 404)
    assert await mesh.call() == "hello"
    assert mesh.selected_hints == [datacenter_hint("dc1")]


@pytest.mark.parametrize("mode", ["", "none", "local", "remote"])
async def test_no_address_that_a_branch_has_chosen_is_dialled(mesh: Mesh, mode: str) -> None:
    mesh.leads_to("shop1", mode=mode)
    mesh.answers_as("shop1")
    mesh.respond("health/connect/ssh", [mesh.entry()])
    assert await mesh.call() == "hello"
    mesh.respond(f"health/service/{MESH_GATEWAY}", [])
    assert "dc1 has no healthy mesh gateway" in await mesh.call()


async def test_the_query_of_a_branch_cannot_lead_elsewhere(mesh: Mesh) -> None:
    result = {"Service": "ssh", "Datacenter": "dc2", "Nodes": [NOBODY]}
    mesh.respond("query/near/execute", result)
    mesh.answers_as("dc2")
    assert await mesh.call(CalledService("near", "dc2", is_query=True)) == "hello"
    assert "unknown CA" in await mesh.call(CalledService("near", "shop1", is_query=True))


@pytest.mark.parametrize(
    "listed",
    [
        pytest.param([], id="only the query's own token may read the service"),
        pytest.param([NOBODY, NOBODY | {"Node": {"Meta": {"rack": "2"}}}], id="one is left out"),
    ],
)
async def test_a_query_without_tags_or_metadata_is_always_called_through_gateways(
    mesh: Mesh, listed: list[Any]
) -> None:
    callee = CalledService("near", "dc2", is_query=True)
    result = {"Service": "ssh", "Datacenter": "dc2", "Nodes": [NOBODY]}
    mesh.answers_as("dc2")
    mesh.respond("health/connect/ssh", listed)
    mesh.respond("query/near/execute", result)
    assert "that the prepared query leaves out" in await mesh.call(callee)
    mesh.respond("query/near/execute", result | {"IgnoresLabels": True})
    assert await mesh.call(callee) == "hello"
    assert any("labels=true" in target for _, target, _, _ in mesh.agent.requests)


async def test_a_query_that_leaves_out_an_instance_is_called_by_its_subset(mesh: Mesh) -> None:
    result = {"Service": "ssh", "Datacenter": "dc2", "Nodes": [NOBODY], "GatewaySubset": "query_1"}
    mesh.answers_as("dc2")
    mesh.respond("health/connect/ssh", [NOBODY, NOBODY | {"Node": {"Meta": {"rack": "2"}}}])
    mesh.respond("query/near/execute", result)
    with mock.patch.object(dialer, "client_handshake", wraps=dialer.client_handshake) as handshake:
        assert await mesh.call(CalledService("near", "dc2", is_query=True)) == "hello"
    assert handshake.call_args.kwargs["server_name"].startswith("query_1.ssh.default.dc2.")


@pytest.mark.parametrize(
    ("mode", "federates", "takes_gateway"),
    [("", True, True), ("", False, False), ("local", False, True), ("none", True, False)],
)
async def test_without_a_mode_calls_take_the_gateways_if_the_servers_do(
    mesh: Mesh, mode: str, federates: bool, takes_gateway: bool
) -> None:
    mesh.has_gateway("of-another-name", federates=federates)
    mesh.leads_to("dc2", mode=mode)
    mesh.answers_as("dc2")
    assert (await mesh.call() == "hello") == takes_gateway


@pytest.mark.parametrize(
    ("mode", "barriers"), [("none", {"OutboundOnly": ["dc2"]}), ("remote", {"HasHTTPProxy": True})]
)
async def test_only_our_gateways_cross_a_barrier(
    mesh: Mesh, mode: str, barriers: dict[str, Any]
) -> None:
    mesh.respond("internal/mesh/barriers", barriers)
    mesh.leads_to("dc2", mode=mode)
    mesh.answers_as("dc2")
    assert await mesh.call() == "hello"
    mesh.respond(f"health/service/{MESH_GATEWAY}", [])
    assert "dc1 has no healthy mesh gateway" in await mesh.call()


async def test_the_mode_of_an_upstream_overrides_those_of_its_proxy_and_the_entries(
    mesh: Mesh,
) -> None:
    upstreams = [
        {"DestinationName": "ssh", "LocalBindPort": 1, "MeshGateway": {"Mode": mode}}
        for mode in ("none", "")
    ]
    proxy = {"MeshGateway": {"Mode": "local"}, "Upstreams": upstreams}
    config = from_registration(AgentService.from_raw({"Proxy": proxy}))
    assert [upstream.gateway_mode for upstream in config.upstreams] == ["none", "local"]
    mesh.leads_to("dc2")
    await mesh.call(CalledService("ssh", gateway_mode="none"))
    (request,) = (body for method, _, body, _ in mesh.agent.requests if method == "POST")
    assert json.loads(request)["OverrideMeshGateway"] == {"Mode": "none"}


async def test_calls_fail_over_unless_the_datacenter_is_named(mesh: Mesh) -> None:
    mesh.leads_to("dc1", "dc2")
    mesh.answers_as("dc2")
    assert await mesh.call() == "hello"
    assert "Cannot reach ssh in dc1" in await mesh.call(CalledService("ssh", "dc1", is_pinned=True))


async def test_a_redirect_leads_to_no_other_site_than_the_named_one(mesh: Mesh) -> None:
    mesh.leads_to("shop2")
    mesh.answers_as("shop2")
    assert await mesh.call() == "hello"
    assert "in shop1 to shop2" in await mesh.call(CalledService("ssh", "shop1", is_pinned=True))


async def test_a_named_site_is_called_without_asking_its_servers(mesh: Mesh) -> None:
    mesh.leads_to("shop1")
    mesh.answers_as("shop1")
    mesh.respond("health/connect/ssh", [CRITICAL])
    assert await mesh.call(CalledService("ssh", "shop1", is_pinned=True)) == "hello"
    assert not [target for _, target, *_ in mesh.agent.requests if "?dc=shop1" in target]
    assert "no instance is healthy" in await mesh.call()
    mesh.respond("health/connect/ssh", "rpc error", 500)
    assert await mesh.call() == "hello"


@pytest.mark.parametrize(
    ("datacenter", "path", "status", "body", "cause"),
    [
        ("shop1", "connect/intentions/check", 200, {}, "create -replace dc:dc1/admin dc:shop1/ssh"),
        ("shop1", "health/connect/ssh", 200, [CRITICAL], "no instance is healthy"),
        ("shop2", "health/connect/ssh", 200, [], "mesh why admin ssh.shop2"),
        ("shop2", "health/connect/ssh", 500, "rpc error", "shop2 does not respond"),
        ("shop9", "health/connect/ssh", 500, "No path", "no datacenter of this name"),
        ("shop1", "agent/connect/ca/leaf/admin", 403, "Denied", "-service-identity admin"),
    ],
)
async def test_a_failure_names_its_cause(
    mesh: Mesh, datacenter: str, path: str, status: int, body: Any, cause: str
) -> None:
    async def say_nothing(_stream: PushStream) -> None:
        pass

    mesh.application = say_nothing
    mesh.leads_to(datacenter)
    mesh.answers_as("shop1")
    mesh.respond(path, body, status)
    assert cause in await mesh.call(CalledService("ssh", datacenter, is_pinned=True))


@pytest.mark.parametrize(
    ("datacenter", "action", "succeeds"),
    [("dc1", "allow", True), ("dc1", "deny", False), ("", "allow", False), ("dc9", "allow", False)],
)
async def test_in_a_branch_silence_is_success_only_if_its_own_intentions_allow_the_call(
    mesh: Mesh, datacenter: str, action: str, succeeds: bool
) -> None:
    async def only_receive(stream: PushStream) -> None:
        while await stream.read():
            pass

    mesh.application = only_receive
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    mesh.respond("connect/intentions/check", "a branch cannot tell", 400)
    rule = {"SourceNS": "default", "SourceName": "admin", "SourceDatacenter": datacenter}
    rule |= {"DestinationNS": "default", "DestinationName": "ssh"}
    mesh.respond("connect/intentions/match", {"ssh": [rule | {"Action": action}]})
    result = await mesh.call()
    assert result == "" if succeeds else "the input may be lost. A branch cannot tell" in result


async def test_a_cut_connection_and_unreadable_input_are_errors(mesh: Mesh, tmp_path: Path) -> None:
    async def cut(stream: PushStream) -> None:
        await stream.write(b"a part")
        await stream.read()
        stream.abort()

    mesh.application = cut
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    assert "The connection to ssh in dc2 was lost" in await mesh.call()
    assert "is a directory" in await mesh.call(input_path=str(tmp_path))


@pytest.mark.ci
async def test_the_input_continues_after_the_service_has_closed_its_side(mesh: Mesh) -> None:
    received = asyncio.Future[bytes]()

    async def listen(stream: PushStream) -> None:
        await stream.write(b"hello")
        await stream.write_eof()
        chunks = [await stream.read()]
        while chunks[-1]:
            chunks.append(await stream.read())
        received.set_result(b"".join(chunks))

    def call(data: bytes) -> int:
        ours, theirs = socket.socketpair()
        command = [
            sys.executable,
            "-m",
            "proconsul",
            "connect",
            "dial",
            "-service=admin",
            "ssh.dc2",
        ]
        with ours, theirs, subprocess.Popen(command, stdin=theirs, stdout=theirs) as process:
            with ours.makefile("rb") as output:
                assert output.read() == b"hello"
            ours.sendall(data)
            ours.shutdown(socket.SHUT_WR)
            return process.wait()

    mesh.application = listen
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    data = os.urandom(5_000_000)
    assert await asyncio.to_thread(call, data) == 0
    assert await received == data


@pytest.mark.ci
def test_the_command_loads_no_large_library() -> None:
    script = "import sys, proconsul.cli.mesh.dial; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert "proconsul.net.tls" in loaded
    for heavy in (
        "config_entries",
        "cryptography",
        "google.protobuf",
        "domain.catalog",
        "httpcore",
    ):
        assert heavy not in loaded


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("ssh.shop1", "-service is required"),
        ("-service=a", "Name one service"),
        ("-service=a ssh.", "neither SERVICE nor"),
        ("-service=a .shop1", "neither SERVICE nor"),
        ("-service=a -token-file=- ssh", "standard input goes to the service"),
        ("-service=a -timeout=0s ssh", "must be positive"),
    ],
)
def test_wrong_arguments_are_named(
    arguments: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["connect", "dial", *arguments.split()]) == 1
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("name", ["db", "db.shop2", "db.SHOP2", "a.b.shop2", "db.", ".shop2"])
def test_a_proxy_calls_what_dial_calls_and_uses_roots_token(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = []

    async def dial(_call: SingleCall, callee: CalledService, _timeout_s: float) -> None:
        await asyncio.sleep(0)
        seen.append((callee.name, callee.datacenter, callee.is_pinned, "root's"))

    async def serve(config: Any, settings: Any, **_: Any) -> None:
        await asyncio.sleep(0)
        [row] = config.upstreams
        seen.append((row.name, row.datacenter, row.is_pinned, settings.token))

    monkeypatch.setattr(SingleCall, "run", dial)
    monkeypatch.setattr("proconsul.mesh.builtin_proxy.process.run", serve)
    monkeypatch.setattr("proconsul.telemetry.logs.setup", lambda _: None)
    monkeypatch.setattr(
        "proconsul.cli.command.with_root_token", lambda settings: settings._replace(token="root's")
    )
    status = main(["connect", "dial", "-service", "admin", name])
    assert main(["connect", "proxy", "-service", "admin", "-upstream", f"{name}:5432"]) == status
    assert seen == seen[:1] * 2
    assert bool(seen) == (name.strip(".") == name)


@pytest.mark.virtual_time
@pytest.mark.parametrize("refusals", [0, 3, 30, 1000])
async def test_a_refused_caller_waits_and_requests_at_most_one_new_leaf(
    refusals: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    probe = AsyncMock(side_effect=[*[True] * refusals, False])
    monkeypatch.setattr("proconsul.mesh.builtin_proxy.admission.is_refused", probe)
    renew = AsyncMock()
    admission = AdmissionWait(renew)
    if refusals < 1000:
        assert await admission.wait(("10.0.0.1", 8443)) == bool(refusals)
    else:
        for gateway in "10.0.0.1", "10.0.0.2":
            with pytest.raises(StreamError, match="federation_source_cidrs"):
                await admission.wait((gateway, 8443))
    assert renew.await_count == (refusals >= 30)


@pytest.mark.parametrize("protocol", ["tcp", "http", "grpc"])
async def test_a_caller_without_http_is_told_that_the_sidecar_takes_only_http(
    mesh: Mesh, tmp_path: Path, protocol: str
) -> None:
    async def respond(stream: PushStream) -> None:
        while await stream.read():
            pass
        await stream.write(response)

    mesh.leads_to("shop1")
    mesh.answers_as("shop1")
    mesh.application = respond
    mesh.respond("health/connect/ssh", [mesh.entry(Proxy={"Config": {"protocol": protocol}})])
    openings = (
        b"SSH-2.0-OpenSSH_9.2 Debian\r\n",
        b"\0\0\0\x08\x04\xd2",
        b"GET / HTTP/1.0\r\n",
        b"",
    )
    for opening, response in product(openings, (b"HTTP/1.1 400 Bad Request\r\n", b"")):  # noqa: B007 - `respond` reads it
        (tmp_path / "input").write_bytes(opening)
        result = await mesh.call(input_path=str(tmp_path / "input"))
        is_mismatch = protocol != "tcp" and opening in openings[:2]
        assert (f"has the protocol {protocol}" in result) == is_mismatch
        assert ("services add ssh -protocol tcp" in result) == is_mismatch


async def test_a_caller_that_waits_for_a_greeting_is_warned_and_loses_no_data(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def greet_late(stream: PushStream) -> None:
        while not mesh.warnings:  # noqa: ASYNC110 - a list has no event
            await asyncio.sleep(0.01)
        await greet(stream)

    monkeypatch.setattr("proconsul.mesh.builtin_proxy.single_call.SILENCE_S", 0.01)
    mesh.leads_to("shop1")
    mesh.answers_as("shop1")
    mesh.application = greet_late
    mesh.respond("health/connect/ssh", [mesh.entry(Proxy={"Config": {"protocol": "http"}})])
    assert await mesh.call() == "hello"
    assert "has the protocol http" in mesh.warnings[0]


@pytest.mark.parametrize(
    ("response", "result"),
    [
        (b"", "closed the connection without a response. See `proconsul mesh why admin ssh.dc2`"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort", "before its last response ended"),
        (b"HTTP/1.0 200 OK\r\n\r\nwhole", "whole"),
    ],
)
async def test_an_http_request_gets_its_whole_response_or_an_error(
    mesh: Mesh, tmp_path: Path, response: bytes, result: str
) -> None:
    async def respond(stream: PushStream) -> None:
        await stream.read()
        await stream.write(response)

    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    mesh.application = respond
    (tmp_path / "input").write_bytes(b"GET / HTTP/1.0\r\n\r\n")
    assert result in await mesh.call(input_path=str(tmp_path / "input"))


async def test_a_tcp_service_gets_the_end_of_an_input_that_resembles_http(
    mesh: Mesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def store(stream: PushStream) -> None:
        while await stream.read():
            pass
        await stream.write(b"stored\n")

    monkeypatch.setattr("proconsul.mesh.builtin_proxy.single_call.SILENCE_S", 0.01)
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")
    mesh.application = store
    (tmp_path / "input").write_bytes(b"GET / HTTP/1.0\r\n\r\n")
    assert await mesh.call(input_path=str(tmp_path / "input")) == "stored\n"
