"""The behaviour of the nine peering cases in Consul 1.16's test/integration/connect/envoy, and more.

Consul runs them without ACLs, and mostly with routes between the clusters. Here only gateways are reachable.
`tests/current` runs this module with Consul on either side.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Instance, Json, call, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Api, Software, Worlds
from tests.e2e.e2e_support import nothing_exchanged, settles
from tests.e2e.mesh_cases import Case, assert_served_by
from tests.e2e.nearest_deployment import resolve
from tests.e2e.peered_clusters import (
    DATACENTER,
    PeeringSide,
    PeeringSides,
    cluster_spec,
    peered_clusters,
)
from tests.interop.agent_support import current, version_of

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


@pytest.fixture(scope="module")
def pair(worlds: Worlds) -> Iterator[PeeringSides]:
    with peered_clusters(worlds, cluster_spec(), cluster_spec()) as pair:
        yield pair


class PeerCase:
    """The services of one test: `s1` calls from `here`, and `there` exports `s2`."""

    def __init__(self, here: PeeringSide, there: PeeringSide, local: Case, remote: Case) -> None:
        self.here = here
        self.there = there
        self.local = local
        self.remote = remote
        self.s1 = local.s1
        self.s2 = local.s2
        self.s3 = local.s3
        self.virtual = f"virtual-{self.s2}"

    def caller(self, *upstreams: Json, name: str = "") -> Instance:
        instance = self.here.service(self.here.home, name or self.s1, *upstreams)
        self.local.callback(self.here.remove, instance)
        return instance

    def serve_there(self, name: str, *callers: str) -> Instance:
        """Starts an instance with the ID `remote-<name>`, which the peer's `callers` may call."""
        self.there.allow(name, *(callers or [self.s1]))
        self.remote.callback(self.there.primary.delete, f"/v1/config/service-intentions/{name}")
        return self.remote.service(name, instance=f"remote-{name}")

    def serve_here(self, name: str, caller: str) -> Instance:
        sources = [{"Name": caller, "Action": "allow"}]
        self.local.configure("service-intentions", name, Sources=sources)
        return self.local.service(name)

    def export(self, name: str) -> None:
        self.there.export(name)
        self.remote.callback(self.there.export, name, on=False)

    def redirect(self) -> None:
        to = {"Service": self.s2, "Peer": self.here.peer}
        self.local.configure("service-resolver", self.virtual, Redirect=to)

    def fail_over(self) -> None:
        targets = {"*": {"Targets": [{"Peer": self.here.peer}]}}
        self.local.configure("service-resolver", self.s2, Failover=targets)

    def split(self) -> str:
        """Returns a service that sends half of its requests to the local `s2`, and half to the peer's."""
        for name in (self.s2, self.s3, self.virtual):
            self.local.configure("service-defaults", name, Protocol="http")
        self.remote.configure("service-defaults", self.s2, Protocol="http")
        self.redirect()
        splits = [
            {"Weight": 50, "Service": name, "ResponseHeaders": {"Set": {"x-split": name}}}
            for name in (self.s2, self.virtual)
        ]
        self.local.configure("service-splitter", self.s3, Splits=splits)
        return self.s3

    def ingress(self, protocol: str, *services: str) -> list[Api]:
        """Starts an ingress gateway, and returns a client for the listener of each service."""
        name = self.local.gateway_name
        ports = [self.here.port() for _ in services]
        hosts = {"Hosts": ["agent"]} if protocol == "http" else {}
        listeners = [
            {"Port": port, "Protocol": protocol, "Services": [{"Name": service, **hosts}]}
            for port, service in zip(ports, services, strict=True)
        ]
        self.local.configure("ingress-gateway", name, Listeners=listeners)
        # Consul's ingress gateways dial a peer directly, which the firewall lets only gateways' hosts do.
        is_ours = self.here.home.software is Software.PROCONSUL
        host = self.here.home if is_ours else self.here.world.gateways()[0]
        token = self.here.token(name)
        self.here.register(host, {"Kind": "ingress-gateway", "Name": name}, token)
        self.local.callback(self.here.world.api(host).put, f"/v1/agent/service/deregister/{name}")
        self.local.callback(self.here.envoy(host, name, f"-proxy-id={name}", token=token)[0].kill)
        return [self.here.client(host, port) for port in ports]


def _case(here: PeeringSide, there: PeeringSide) -> Iterator[PeerCase]:
    with Case(there) as remote, Case(here) as local:
        yield PeerCase(here, there, local, remote)


@pytest.fixture
def case(pair: PeeringSides) -> Iterator[PeerCase]:
    """The acceptor calls the dialer, as in Consul's cases."""
    yield from _case(pair.east, pair.west)


@pytest.fixture(params=["acceptor calls", "dialer calls"])
def either(pair: PeeringSides, request: pytest.FixtureRequest) -> Iterator[PeerCase]:
    yield from _case(*pair.directions[request.param_index])


def _gateway(side: PeeringSide) -> EnvoyAdmin:
    return EnvoyAdmin(side.world.envoy_admin(side.world.gateways()[0]))


def _connections(side: PeeringSide, cluster: str) -> int:
    """Counts the connections of the side's gateway to the clusters that match."""
    return sum(_gateway(side).stats(rf"^cluster\.{cluster}.*\.upstream_cx_total$").values())


def _status(client: Api, path: str = "/", **headers: str) -> int:
    return client.request("GET", path, headers=headers)[0]


def _is_split(case: PeerCase, client: Api) -> None:
    seen = set()

    def both_answer() -> None:
        status, headers, body = client.request("GET", "/")
        assert status == 200
        seen.add((headers["x-split"], json.loads(body)["name"]))
        assert seen == {(case.s2, case.s2), (case.virtual, f"remote-{case.s2}")}

    settles(both_answer)


def test_case_cross_peer_control_plane_mgw(pair: PeeringSides) -> None:
    pair.changes_flow()
    for side in (pair.east, pair.west):
        assert _connections(side, r"server\.primary\.peering") > 0
        nothing_exchanged(side.world)
    assert pair.west.peering()["PeerServerAddresses"] == [
        f"{pair.east.world.gateways()[0].wan}:8443"
    ]


def test_case_cross_peers(either: PeerCase) -> None:
    case = either
    case.serve_there(case.s2)
    case.export(case.s2)
    allowed = case.caller(case.here.upstream(case.s2))
    denied = case.caller(case.here.upstream(case.s2), name=case.s3)
    allowed.reaches(case.s2, f"remote-{case.s2}")
    assert _connections(case.here, case.s2) > 0
    address = "127.0.0.1", denied.upstream_ports[case.s2]
    until(
        lambda: case.here.world.network.connect(denied.host, address, 5).close(),
        accept=equals(None),
    )
    # The exporter's own service of that name is not the peer's.
    sources = [{"Name": case.s3, "Action": "allow"}]
    sources += [{"Name": case.s1, "Peer": case.there.peer, "Action": "deny"}]
    case.there.configure("service-intentions", case.s2, Sources=sources)
    allowed.is_refused(case.s2)
    assert denied.is_refused(case.s2, timeout_s=0)
    case.there.allow(case.s2, "*")
    denied.reaches(case.s2, f"remote-{case.s2}")
    case.there.export(case.s2, on=False)
    denied.is_refused(case.s2)
    until(partial(case.here.imported, case.s2), accept=equals([]))


def test_case_cross_peers_http(either: PeerCase) -> None:
    case = either
    case.remote.configure("service-defaults", case.s2, Protocol="http")
    case.serve_there(case.s2)
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    case.there.allow(case.s2, case.s1, Permissions=permissions)
    case.export(case.s2)
    allowed, denied = (
        case.caller(case.here.upstream(case.s2), name=name).upstreams[case.s2]
        for name in (case.s1, case.s3)
    )
    identity = assert_served_by(allowed, f"remote-{case.s2}")["headers"].get(
        "x-forwarded-client-cert"
    )
    if case.there.home.software is not Software.PROCONSUL and version_of(current()) >= (2, 0, 1):
        assert identity is None  # Its sidecars remove the header.
        domain = case.here.primary.get("/v1/connect/ca/roots")["TrustDomain"]
        identity = f"By=spiffe://x;URI=spiffe://{domain}/ns/default/dc/{DATACENTER}/svc/{case.s1}"
    assert f"/svc/{case.s1}" in identity
    assert _status(allowed, "/admin") == 403
    until(partial(_status, denied), accept=equals(403))
    assert _status(denied, **{"x-forwarded-client-cert": identity}) == 403


def test_case_cross_peers_http_router(case: PeerCase) -> None:
    for name in (case.s2, case.s3):
        case.remote.configure("service-defaults", name, Protocol="http")
        case.serve_there(name)
    to_s3 = {"Service": case.s3, "PrefixRewrite": "/"}
    routes = [{"Match": {"HTTP": {"PathPrefix": "/s3/"}}, "Destination": to_s3}]
    case.remote.configure("service-router", case.s2, Routes=routes)
    case.export(case.s2)
    client = case.caller(case.here.upstream(case.s2)).upstreams[case.s2]
    assert_served_by(client, f"remote-{case.s2}")
    assert assert_served_by(client, f"remote-{case.s3}", "/s3/debug")["path"] == "/debug"
    assert case.here.imported(case.s3) == []


def test_case_cross_peers_resolver_redirect_tcp(case: PeerCase) -> None:
    case.serve_there(case.s3)
    if {case.here.home.software, case.there.home.software} != {Software.PROCONSUL}:
        case.serve_there(case.s2)  # Consul's gateways route only to names that have an instance
    case.remote.configure("service-resolver", case.s2, Redirect={"Service": case.s3})
    case.export(case.s2)
    case.caller(case.here.upstream(case.s2)).reaches(case.s2, f"remote-{case.s3}")


def test_case_cfg_resolver_cluster_peering_failover(either: PeerCase) -> None:
    case = either
    case.serve_there(case.s2)
    case.export(case.s2)
    local = case.serve_here(case.s2, case.s1)
    case.fail_over()
    case.redirect()
    caller = case.caller(upstream(case.s2), upstream(case.virtual))
    caller.reaches(case.virtual, f"remote-{case.s2}")
    caller.reaches(case.s2, case.s2)
    local.kill()
    caller.reaches(case.s2, f"remote-{case.s2}")
    local.start()
    caller.reaches(case.s2, case.s2)


def test_case_cfg_splitter_cluster_peering(case: PeerCase) -> None:
    split = case.split()
    case.serve_there(case.s2)
    case.export(case.s2)
    case.serve_here(case.s2, case.s1)
    _is_split(case, case.caller(upstream(split)).upstreams[split])


def test_case_cfg_splitter_peering_ingress_gateways(case: PeerCase) -> None:
    split = case.split()
    case.serve_there(case.s2, case.local.gateway_name)
    case.export(case.s2)
    case.serve_here(case.s2, case.local.gateway_name)
    to_peer, to_local, to_both = case.ingress("http", case.virtual, case.s2, split)
    assert_served_by(to_peer, f"remote-{case.s2}")
    assert_served_by(to_local, case.s2)
    _is_split(case, to_both)


def test_case_ingress_gateway_peering_failover(case: PeerCase) -> None:
    case.serve_there(case.s2, case.local.gateway_name)
    case.export(case.s2)
    local = case.serve_here(case.s2, case.local.gateway_name)
    case.fail_over()
    (client,) = case.ingress("tcp", case.s2)
    until(lambda: call(client)["name"], accept=equals(case.s2))
    local.kill()
    until(lambda: call(client)["name"], accept=equals(f"remote-{case.s2}"))


def test_only_exported_services_are_found_and_only_under_the_peers_name(either: PeerCase) -> None:
    case = either
    here = either.here
    for name in (case.s2, case.s3):
        case.remote.register({"Name": name, "ID": name, "Address": "192.0.2.7", "Port": 80})
    case.export(case.s2)
    look_up = partial(resolve, here.world, kind="A", label=here.home.label)
    until(partial(look_up, f"{case.s2}.service.{here.peer}.peer"), accept=equals("192.0.2.7"))
    assert look_up(f"{case.s3}.service.{here.peer}.peer") == "NXDOMAIN"
    assert look_up(f"{case.s2}.service") == "NXDOMAIN"
    query = {"Service": {"Service": case.s2, "Failover": {"Targets": [{"Peer": here.peer}]}}}
    created = json.loads(here.primary.post("/v1/query", {"Name": case.s2, **query}))["ID"]
    found = here.primary.get(f"/v1/query/{created}/execute")
    assert [row["Service"]["PeerName"] for row in found["Nodes"]] == [here.peer]


def test_a_deletion_ends_open_connections_and_removes_all_imports(
    pair: PeeringSides, case: PeerCase
) -> None:
    remote = f"remote-{case.s2}"
    case.serve_there(case.s2, case.s1, case.local.gateway_name)
    case.export(case.s2)
    case.redirect()
    caller = case.caller(case.here.upstream(case.s2))
    clients = [caller.upstreams[case.s2]]
    if case.here.home.software is Software.PROCONSUL:  # Consul opens no listener for this chain
        clients += case.ingress("tcp", case.virtual)
    with ExitStack() as stack:
        held = []
        for client in clients:
            assert_served_by(client, remote)
            held.append(stack.enter_context(client.connect(60)))
            held[-1].sendall(b"GET / HTTP/1.1\r\n\r\n")
            assert remote.encode() in held[-1].recv(4096)
        case.there.operator.delete(f"/v1/peering/{case.there.peer}")
        for connection in held:
            with suppress(ConnectionResetError):
                assert connection.recv(1) == b""
    until(lambda: pair.east.peering()["State"], accept=equals("TERMINATED"))
    for side in (pair.east, pair.west):
        until(partial(side.imported, "beacon"), accept=equals([]))
        if side.home.software is Software.PROCONSUL:  # Consul ignores the peer here
            until(partial(side.primary.get, "/v1/catalog/nodes", peer=side.peer), accept=equals([]))
    pair.east.operator.delete(f"/v1/peering/{pair.east.peer}")
    for side in (pair.east, pair.west):
        until(partial(side.operator.get, "/v1/peerings"), accept=equals([]))
    pair.establish()
    caller.reaches(case.s2, remote)
