"""Reports over real TLS on loopback: what fails where, distinguished."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.federation.status import render
from proconsul.cli.reports import decode_report
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import NoPathToDatacenterError, PermissionDeniedError
from proconsul.domain.federation.gateway_banner import (
    ADMITTED,
    Banner,
    GatewayAdmission,
    banner_node_at,
)
from proconsul.domain.federation.states import FederationState
from proconsul.domain.federation.topology import Topology
from proconsul.domain.golang.json import to_json
from proconsul.federation.status import probe as status_probe
from proconsul.federation.status.collector import gather
from proconsul.federation.status.reports import Beliefs
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.dialer import FederationDialer
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.net.egress import DIRECT, Egress
from proconsul.net.http_proxy import parse_proxy
from proconsul.rpc import methods
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.table import Method
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.telemetry.metrics import Metrics
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.connect_proxy import FORBIDS, PASSED, TLS_ALERT, WANTS_PASSWORD, connect_proxy
from tests.support.federation_support import (
    SniGateway,
    TestServer,
    closed_port,
    contexts,
    gateway_node,
    soon,
    state,
)
from tests.support.status_json import route_in

pytestmark = pytest.mark.deadline(60)


type Address = tuple[str, int]


def as_json(report: FederationStatus) -> Any:
    return json.loads(to_json(report))


@dataclass
class Looker:
    """The server in dc1 (the primary) that looks."""

    files: CertificateFiles
    locals_: list[CheckServiceNode]
    known_states: list[FederationState]
    members: list[WanServer]
    datacenter: str = "dc1"
    primary_datacenter: str = "dc1"
    node: str = "s1"
    domain: str = "consul"
    is_leader: bool = True
    replication: ReplicationStatus | None = None
    fails_with: Exception | None = None
    has_managed_ca: bool = False
    has_retired_root: bool = False
    has_replication_token: bool = False
    publishing_error: str = ""
    read_fails_with: Exception | None = None
    silent: str = ""
    """The datacenter that calls skip at present."""
    egress: Egress = DIRECT
    dialer: Dialer = field(init=False)

    def __post_init__(self) -> None:
        tls = contexts(self.files)
        self.connect = GatewayConnect(tls, GatewayTraffic())
        self.locator = GatewayLocator(self.datacenter, self.primary_datacenter, random.Random(1))
        self.locator.update(self.known_states, self.locals_)
        self.dialer = FederationDialer(
            self.datacenter, "consul", DirectDialer(None), self.locator, self.connect, Metrics()
        )

    async def report(self) -> FederationStatus:
        special = {
            "states": self.known_states,
            "local_gateways": self.locals_,
            "is_silent": lambda datacenter: datacenter == self.silent,
            "join_errors": {},
            "applicants": (),
            "with_other_gossip_key": (),
            "listed": (),
            "branches": frozenset(),
            "covered": set,
            "outbound_only": frozenset(),
            "often_offline": frozenset(),
            "unresponsive": (),
            "last_seen": {},
            "silent_since": lambda _: None,
            "obstacle": lambda _: None,
            "send": None,
            "is_quiet": False,
            "beliefs": lambda: Beliefs(self.datacenter, self.node, self.primary_datacenter),
            "replication_token": "secret" if self.has_replication_token else "",
        }
        special |= {"topology": Topology(), "runs_consul": lambda _: False}
        same = {name: getattr(self, name) for name in Vantage.__slots__ if name not in special}
        report = await gather(Vantage(**same, **special), self.members, soon(50))
        assert decode_report(as_json(report), FederationStatus) == report
        return report

    async def call(self, method: Method, request: Any) -> Any:
        if method is methods.STATUS_LEADER:
            return await self.leader_of(request.datacenter, soon(status_probe.PROBE_S))
        if self.read_fails_with is not None:
            raise self.read_fails_with
        return None

    async def leader_of(self, datacenter: str, deadline: float) -> str:
        if datacenter == self.datacenter:
            return "127.0.0.1:8300"
        if self.fails_with is not None:
            raise self.fails_with
        alive = [m for m in self.members if m.datacenter == datacenter]
        if not alive:
            raise NoPathToDatacenterError(datacenter)
        to = Destination(datacenter, alive[0].node, alive[0].address)
        stream = await self.dialer.dial(to, Purpose.RPC_SINGLE, deadline)
        try:
            await RpcClientStream(stream).call("Status.Leader", b"\x80")  # type: ignore[type-var]
        finally:
            stream.abort()
        return "10.0.0.1:8300"


@dataclass
class World:
    """dc1 with a gateway, dc2 with a gateway and server `s1`."""

    local: SniGateway
    remote: SniGateway
    local_at: Address
    remote_at: Address
    home_at: Address
    server_at: Address
    looker: Looker

    async def row(self, datacenter: str = "dc2") -> dict[str, Any]:
        report = await self.looker.report()
        assert list(render(report))
        return route_in(as_json(report), datacenter)


@asynccontextmanager
async def world(
    authority: TestAuthority,
    *,
    ours: CertificateFiles | None = None,
    theirs: CertificateFiles | None = None,
    remote_at: Address | None = None,
) -> AsyncIterator[World]:
    ours = ours or authority.server("s1", "dc1")
    theirs = theirs or authority.server("s1", "dc2")
    local = SniGateway()
    remote = SniGateway()
    async with AsyncExitStack() as stack:
        server_at = await stack.enter_async_context(TestServer(contexts(theirs)).listening())
        home_files = authority.server("s1", "dc1")
        home_at = await stack.enter_async_context(
            TestServer(contexts(home_files), "dc1").listening()
        )
        listening = await stack.enter_async_context(remote.listening())
        at = remote_at or listening
        local_at = await stack.enter_async_context(local.listening())
        remote.routes = {"server.dc2.consul": server_at, "s1.server.dc2.consul": server_at}
        local.routes = {
            "server.dc1.consul": home_at,
            "server.dc2.consul": at,
            "s1.server.dc2.consul": at,
        }
        looker = Looker(
            ours,
            [gateway_node(local_at)],
            [state("dc2", gateway_node(("10.9.9.9", 1), at, datacenter="dc2"))],
            [
                WanServer("s1", "dc1", home_at, "alive"),
                WanServer("s1", "dc2", ("10.0.0.1", 8300), "alive"),
            ],
        )
        yield World(local, remote, local_at, at, home_at, server_at, looker)


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path)


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow machine must not look like a broken gateway."""
    monkeypatch.setattr(status_probe, "PROBE_S", 30.0)
    monkeypatch.setattr("proconsul.federation.transport.dialer.ATTEMPT_S_MAX", 30.0)
    monkeypatch.setattr("proconsul.federation.status.collector.STATUS_S", 50.0)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """For what does not answer at all. Others may take their time."""
    monkeypatch.setattr(status_probe, "PROBE_S", 3.0)


async def test_a_healthy_federation(authority: TestAuthority) -> None:
    async with world(authority) as w:
        row = await w.row()
        assert row["Reachable"] is True
        assert row["Leader"] == "10.0.0.1:8300"
        assert row["RoundTripMS"] > 0
        assert "Hop" not in row
        (server,) = row["Servers"]
        assert server["FailedHop"] == ""
        assert server["RoundTripMS"] > 0
        (gateway,) = row["Gateways"]
        assert gateway["Source"] == "catalog"
        assert gateway["FailedHop"] == ""
        assert gateway["LastDial"] == "ok"
        assert row["FederationState"]["UsableGateways"] == 1
        assert row["RemoteGateways"] == []


async def test_a_datacenter_whose_servers_all_left_is_none(authority: TestAuthority) -> None:
    async with world(authority) as w:
        gone = [
            WanServer("s1", f"dc{n}", ("192.0.2.1", 8300), s)
            for n, s in ((3, "left"), (4, "failed"))
        ]
        w.looker.members = [*w.looker.members, *gone]
        report = await w.looker.report()
        assert [row["Datacenter"] for row in as_json(report)["Datacenters"]] == [
            "dc1",
            "dc2",
            "dc4",
        ]


async def test_local_gateway_down(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.looker.locator.update([], [gateway_node(closed_port())])
        row = await w.row()
        assert (row["Reachable"], row["Hop"], row["Cause"]) == (
            False,
            "dial",
            "gateway-refused",
        )
        assert row["Gateways"][0]["LastDial"] == "failed"
        assert "connection refused" in row["Reason"]
        assert "start the gateway" in row["Remedy"]


async def test_remedies_name_the_units_and_commands_of_setup_if_the_ca_is_managed(
    authority: TestAuthority,
) -> None:
    async with world(authority, theirs=authority.server("other", "dc2")) as w:
        w.looker.has_managed_ca = True
        remedy = (await w.row())["Remedy"]
        assert "`proconsul federation invite dc2 -uses 1`" in remedy
        assert "cert_file" not in remedy
    async with world(authority, remote_at=closed_port()) as w:
        w.looker.has_managed_ca = True
        remedy = (await w.row())["Remedy"]
        assert "`systemctl restart proconsul-gateway`" in remedy
        assert "connect envoy" not in remedy


async def test_one_unreached_gateway_of_two_is_a_warning_and_explains_timeouts(
    authority: TestAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrong = ("192.0.2.99", 8443)

    async def banner(_self: Any, _gateway: Any, _datacenter: str, node: str = "") -> Banner | None:
        return None if node == banner_node_at(*wrong) else Banner.READY

    monkeypatch.setattr(status_probe.FederationProber, "_banner", banner)
    monkeypatch.setattr(Vantage, "inspects", lambda *_: False)
    async with world(authority) as w:
        rows = [gateway_node(("10.9.9.9", 1), at, datacenter="dc2") for at in (w.remote_at, wrong)]
        w.looker.known_states = [state("dc2", *rows)]
        assert not (await w.looker.report()).findings, "Consul's gateways have no banner"
        w.looker.members[1] = WanServer(
            "s1", "dc2", ("10.0.0.1", 8300), "alive", serves_reports=True
        )
        row = await w.row()
        assert row["Reachable"]
        (warning,) = (row for row in (await w.looker.report()).findings if not row.is_fault)
        assert " at 192.0.2.99:8443. " in warning.reason
        w.looker.fails_with = TimeoutError()
        assert "wrong-wan-address" in (await w.row())["Suspects"]


@pytest.mark.ci
async def test_one_stalled_connection_does_not_fail_a_probe(authority: TestAuthority) -> None:
    async with world(authority) as w:
        delays_s = [0, 60]

        async def connect(*arguments: Any) -> Any:
            await asyncio.sleep(delays_s.pop())
            return await w.looker.connect(*arguments)

        prober = status_probe.FederationProber(
            "consul", w.looker.dialer, connect, soon(50), lambda _: False
        )
        assert (await prober.ping_through(w.looker.locator.known("dc2")[0], "dc2")).is_ok


async def test_a_gateway_that_refuses_our_address_needs_a_setting(
    authority: TestAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    admitted = set(GatewayAdmission)

    async def read_banner(_gateway: Address, name: str, _deadline: float) -> str:
        return ADMITTED if name in admitted else ""

    monkeypatch.setattr("proconsul.net.gateway_probes.read_banner", read_banner)
    async with world(authority) as w:
        w.local.routes = {"server.dc1.consul": w.home_at}
        assert "federation_source_cidrs" not in (await w.row())["Remedy"]
        admitted.remove(GatewayAdmission.SERVERS)
        remedy = (await w.row())["Remedy"]
        assert "federation_source_cidrs" in remedy
        assert "has no leader, or Consul leads" in remedy


async def test_local_gateway_up_but_without_any_route(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.local.routes = {}
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("SNI", "gateway-routes-nothing")
        assert "own datacenter" in row["Reason"]


@pytest.mark.usefixtures("quick")
@pytest.mark.ci
async def test_local_gateway_hangs(authority: TestAuthority) -> None:
    """Its host accepts connections for it. That is no matter of routes."""
    async with world(authority) as w:
        w.local.swallow = True
        for datacenter in ("dc2", "dc1"):
            row = await w.row(datacenter)
            (gateway,) = row["Gateways"]
            assert gateway["Cause"] == "gateway-silent"
            assert "accepts connections, but answers none" in gateway["Reason"]
            assert "restart the gateway" in gateway["Remedy"]
        row = await w.row()
        assert row["Cause"] == "gateway-silent"


async def test_local_gateway_does_not_route_the_name(authority: TestAuthority) -> None:
    async with world(authority) as w:
        del w.local.routes["server.dc2.consul"], w.local.routes["s1.server.dc2.consul"]
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("SNI", "gateway-lacks-route")
        assert row["RemoteGateways"][0]["FailedHop"] == ""


async def test_no_gateway_of_the_other_datacenter_is_known(authority: TestAuthority) -> None:
    async with world(authority) as w:
        del w.local.routes["server.dc2.consul"], w.local.routes["s1.server.dc2.consul"]
        w.looker.known_states = []
        w.looker.__post_init__()  # a locator that never knew one
        row = await w.row()
        assert row["Cause"] == "gateway-lacks-route"
        assert "no gateway of dc2 is known" in row["Reason"]
        assert row["FederationState"] is None


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (WANTS_PASSWORD, "proxy-wants-password"),
        (FORBIDS, "proxy-forbids"),
        (PASSED, "proxy-decrypts-tls"),
        (b"HTTP/1.1 503 Down\r\n\r\n", "remote-gateway-unreachable"),
    ],
)
async def test_a_proxy_that_cuts_the_route_is_named(
    authority: TestAuthority, response: bytes, cause: str
) -> None:
    async with world(authority, remote_at=closed_port()) as w, connect_proxy() as proxy:
        proxy.response = response
        proxy.greeting = TLS_ALERT
        looker = w.looker
        looker.egress = Egress(lambda: parse_proxy(proxy.url), looker.locator.is_own)
        looker.primary_datacenter = looker.locator.primary = "dc2"
        looker.locator.update(looker.known_states, looker.locals_)
        row = await w.row()
        assert row["Cause"] == cause
        assert "s3cret" not in str(row)


async def test_remote_gateway_refuses(authority: TestAuthority) -> None:
    async with world(authority, remote_at=closed_port()) as w:
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("SNI", "remote-gateway-unreachable")
        assert row["Part"] == "gateway"
        assert "connection refused" in row["Reason"]
        assert row["RemoteGateways"][0]["Hop"] == "dial"


@pytest.mark.ci
@pytest.mark.usefixtures("quick")
async def test_remote_servers_hang(authority: TestAuthority) -> None:
    """Their gateway accepts connections, which then get no response."""
    async with world(authority) as w:
        w.remote.swallow = True
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("SNI", "remote-servers-unreachable")
        assert "timed out" in row["Reason"]


@pytest.mark.ci
async def test_servers_that_are_known_to_hang_are_not_waited_for_again(
    authority: TestAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status_probe, "SILENT_S", 2.5)
    async with world(authority) as w:
        w.remote.swallow = True
        w.looker.silent = "dc2"
        w.looker.fails_with = TransportError("skipped", safe_to_retry=True)
        loop = asyncio.get_running_loop()
        started = loop.time()
        row = await w.row()
        assert loop.time() - started < status_probe.PROBE_S
        assert (row["Hop"], row["Cause"]) == ("SNI", "remote-servers-unreachable")


async def test_all_remote_servers_down(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.remote.routes = dict.fromkeys(w.remote.routes, closed_port())
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("SNI", "remote-servers-unreachable")
        assert "listens" in row["Reason"]


async def test_one_remote_server_down_leaves_the_datacenter_reachable(
    authority: TestAuthority,
) -> None:
    async with world(authority) as w:
        w.looker.members.append(WanServer("s2", "dc2", ("10.0.0.2", 8300), "failed"))
        w.local.routes["s2.server.dc2.consul"] = w.remote_at
        row = await w.row()
        assert row["Reachable"] is True
        assert (row["AliveServers"], row["FailedServers"]) == (1, 1)
        down = row["Servers"][1]
        assert (down["Node"], down["Status"], down["Cause"]) == ("s2", "failed", "server-down")


async def test_certificate_without_the_nodes_name(authority: TestAuthority) -> None:
    theirs = authority.issue("plain", ("server.dc2.consul", "localhost"))
    async with world(authority, theirs=theirs) as w:
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("TLS", "certificate-lacks-name")
        assert row["NeededName"] == "s1.server.dc2.consul"
        assert row["OfferedNames"] == ["server.dc2.consul", "localhost"]
        assert row["Gateways"][0]["FailedHop"] == ""


async def test_certificate_of_another_authority(authority: TestAuthority, tmp_path: Path) -> None:
    other = TestAuthority(tmp_path, "other")
    async with world(authority, theirs=other.server("s1", "dc2")) as w:
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("TLS", "certificate-of-unknown-authority")


async def test_expired_certificate_of_the_peer(authority: TestAuthority) -> None:
    async with world(authority, theirs=authority.server("s1", "dc2", expired=True)) as w:
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("TLS", "certificate-expired")
        assert "clock" in row["Remedy"]


async def test_our_own_certificate_is_expired(authority: TestAuthority) -> None:
    async with world(authority, ours=authority.server("s1", "dc1", expired=True)) as w:
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("TLS", "our-certificate-expired")


async def test_our_own_certificate_is_of_an_authority_unknown_there(
    authority: TestAuthority, tmp_path: Path
) -> None:
    alien = TestAuthority(tmp_path, "alien").server("s1", "dc1")
    ours = CertificateFiles(authority.ca_file, alien.certificate, alien.key)
    async with world(authority, ours=ours) as w:
        row = await w.row()
        assert row["Hop"] == "TLS"
        assert row["Cause"] == "our-certificate-of-unknown-authority"


async def test_no_gateway_at_all(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.looker.locals_ = []
        w.looker.__post_init__()  # a locator that never knew one
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("no gateway known", "no-gateway")


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize(
    "swallows", [False, pytest.param(True, marks=pytest.mark.nightly)], ids=["dead", "blackholed"]
)
@pytest.mark.ci
async def test_the_cause_of_a_dead_gateway_stays_when_its_check_fails_and_when_it_is_deregistered(
    authority: TestAuthority, swallows: bool
) -> None:
    async with world(authority) as w:
        w.local.swallow = swallows
        at = w.local_at if swallows else closed_port()
        dead = gateway_node(at, status="critical", output="dead")
        causes = []
        for registered in ([gateway_node(at)], [dead], []):
            w.looker.locals_ = registered
            w.looker.locator.update(w.looker.known_states, registered)
            row = await w.row()
            causes.append((row["Hop"], row["Cause"]))
            assert row["Servers"][0]["Cause"] == row["Cause"]
            if registered == [dead]:
                own = await w.row("dc1")
                assert own["UnusableGateways"][0]["Reason"] == "critical check 'alive': dead"
                assert f"registered: 127.0.0.1:{at[1]}" in row["Reason"]
        assert "not registered any more" in row["Reason"]
        expected = ("TLS", "gateway-silent") if swallows else ("dial", "gateway-refused")
        assert causes == [expected] * 3


async def test_a_gateway_that_responds_although_its_check_fails(authority: TestAuthority) -> None:
    async with world(authority) as w:
        sick = gateway_node(w.local_at, status="critical", output="dead")
        w.looker.locals_ = [sick]
        w.looker.locator.update(w.looker.known_states, [sick])
        row = await w.row()
        assert row["Cause"] == "no-gateway"
        assert "answers when asked directly" in row["Reason"]
        assert "its Envoy runs, so correct its check" in row["Remedy"]
        report = await w.looker.report()
        text = "\n".join(render(report))
        assert text.count(" 0 of 1 used ") == 2
        assert text.count(" answers, but is not used ") == 2
        assert "is not used: critical check 'alive': dead" in text
        assert " work" not in text
        assert "start" not in text


async def test_the_cause_of_a_dead_remote_gateway_stays_too(authority: TestAuthority) -> None:
    at = closed_port()
    async with world(authority, remote_at=at) as w:
        dead = gateway_node(("10.9.9.9", 1), at, datacenter="dc2", status="critical")
        for known in (w.looker.known_states, [state("dc2", dead)], [state("dc2")]):
            w.looker.known_states = known
            w.looker.locator.update(known, w.looker.locals_)
            row = await w.row()
            assert (row["Hop"], row["Cause"]) == ("SNI", "remote-gateway-unreachable")
        assert "not registered any more" in row["Reason"]


async def test_datacenter_without_members(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.looker.members = w.looker.members[:1]
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("unknown datacenter", "unknown-datacenter")


async def test_denied_by_acl(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.looker.fails_with = PermissionDeniedError()
        row = await w.row()
        assert (row["Hop"], row["Cause"]) == ("ACL", "acl")


@pytest.mark.parametrize(
    ("has_token", "reads", "publishes", "reason", "remedy"),
    [
        (False, "Permission denied", "", "no replication token is set", "set acl.tokens.repl"),
        (True, "Permission denied", "", 'lacks operator = "read"', "add that permission in dc2"),
        (True, "ACL not found", "", "dc2 does not know the replication", "correct acl.tokens.repl"),
        (True, "", "Permission denied", 'lacks operator = "write"', "add that permission in dc2"),
        (True, "No cluster leader", "", "", ""),
    ],
)
async def test_permissions_of_a_secondary_in_the_primary(
    authority: TestAuthority, has_token: bool, reads: str, publishes: str, reason: str, remedy: str
) -> None:
    async with world(authority) as w:
        looker = w.looker
        looker.primary_datacenter = "dc2"
        looker.has_replication_token = has_token
        looker.publishing_error = publishes
        looker.read_fails_with = remote_error(reads) if reads else None
        row = await w.row()
        assert row["Reachable"] is not bool(reason)
        if reason:
            assert (row["Hop"], row["Cause"]) == ("ACL", "acl")
            assert reason in row["Reason"]
            assert remedy in row["Remedy"]
        looker.primary_datacenter = "dc1"
        assert (await w.row())["Reachable"] is True, "a primary needs no permissions"


async def test_replication_in_the_report(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.looker.replication = ReplicationStatus(
            running=True, last_success=1.0, last_error="rpc error: Permission denied", lag=2
        )
        report = await w.looker.report()
        found = as_json(report)["Replication"]
        assert found["LastSuccess"] == "1970-01-01T00:00:01Z"
        assert found["LastFailure"] is None
        assert "Permission denied" in found["LastError"]
        assert found["LagStates"] == 2
        assert as_json(report)["Healthy"] is True


@pytest.mark.ci
@pytest.mark.usefixtures("quick")
async def test_everything_silent_still_ends_in_time(authority: TestAuthority) -> None:
    async with world(authority) as w:
        w.local.swallow = w.remote.swallow = True
        loop = asyncio.get_running_loop()
        started = loop.time()
        row = await w.row()
        assert loop.time() - started < 30, "the probes ended it, and no later limit"
        assert row["Cause"] == "gateway-silent"


async def test_a_finding_is_complete_and_a_probe_has_no_verdict(authority: TestAuthority) -> None:
    async with world(authority, theirs=authority.server("other", "dc2")) as w:
        report = as_json(await w.looker.report())
    assert not {"Cause", "Severity", "Reason"} & {
        key for probe in report["Probes"] for key in probe
    }
    fields = "FoundBy", "Target", "IsDetail", "Severity", "Datacenter", "SeenFrom", "Fault"
    assert [[row[key] for key in fields] for row in report["Findings"]] == [
        ["call", "", False, "critical", "dc2", "dc1", "certificate/dc2"],
        ["server", "s1", True, "critical", "dc2", "dc1", "certificate/dc2"],
    ]
