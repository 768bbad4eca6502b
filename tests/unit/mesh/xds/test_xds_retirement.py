"""Which open connections a change of a listener closes (docs/design/envoy.md)."""

import random
import zlib
from base64 import b64encode
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions
from google.protobuf.wrappers_pb2 import StringValue

from proconsul.compat.capabilities import Capability
from proconsul.domain.mesh.config_entries.disconnects import (
    KEPT_MAX,
    Disconnect,
    SiteDisconnect,
    disconnects_for_branch,
    disconnects_of,
    with_disconnect,
)
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.mesh import MeshConfigEntry
from proconsul.domain.mesh.intentions.types import Intention, completed, rank
from proconsul.domain.requirements import guarded_needs, guarded_requirements
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.names import source_hint
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, XdsResource
from proconsul.mesh.envoy.sidecar import SidecarSnapshot, sidecar_resources
from proconsul.mesh.envoy.tls import Leaf, ProxyTrust
from proconsul.mesh.envoy.transparent import Interception
from proconsul.mesh.xds import listener_history, retirement
from proconsul.mesh.xds.listener_history import ListenerHistory, inbound_listeners
from proconsul.mesh.xds.subscriptions import DeltaRequest, Subscriptions
from tests.support.access import deciding, envoy_access
from tests.support.simulation.envoy_rules import select_chain

CALLERS = ("web", "Web", "api", "a/b", "unnamed")
SPELLINGS = ("WEB", "API", "A/B")
"""No intention names these, but a restriction of another spelling denies them."""
ONE_PATH = [IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/a"))]
RULES: list[dict[str, Any]] = [{"action": "allow"}, {"action": "deny"}, {"permissions": ONE_PATH}]


class Proxy:
    """An Envoy with one listener, and the stream of its agent. A connection is its encoded filter chain."""

    def __init__(self) -> None:
        self.listener = Listener()
        self.versions: dict[str, str] = {}
        self.warnings: list[str] = []
        self.refuses = lambda _listener: False
        self.now = 1000
        self.reconnect()

    def reconnect(self) -> None:
        self._history = ListenerHistory()
        self._subscriptions = Subscriptions()
        self._request(initial_versions=self.versions)

    def _request(self, **fields: Any) -> None:
        self._subscriptions.handle(self._history.receive(DeltaRequest(LISTENER, **fields)))

    def update(self, resources: ResourceSet) -> None:
        self._subscriptions.update(resources)
        while responses := self._subscriptions.poll(0):
            response, warnings = self._history.rewrite(responses[0], self.now)
            self.warnings += warnings
            (resource,) = response.resources
            listener = Listener.FromString(resource.body)
            if is_accepted := not self.refuses(listener):
                self.listener = listener
                self.versions = {resource.name: resource.version}
            self._request(nonce=response.nonce, error=None if is_accepted else "refused")

    def connect(self, caller: str = "") -> bytes:
        matcher = self.listener.filter_chain_matcher.SerializeToString()
        reachable = [
            chain
            for chain in self.listener.filter_chains
            if not matcher or StringValue(value=chain.name).SerializeToString() in matcher
        ]
        chain = select_chain(Listener(filter_chains=reachable), "tls", "", (source_hint(caller),))
        return bytes(chain.SerializeToString())

    def is_open(self, connection: bytes) -> bool:
        return any(chain.SerializeToString() == connection for chain in self.listener.filter_chains)


def sidecar(access: ServiceAccess, protocol: str = "tcp", **fields: Any) -> ResourceSet:
    identity = ProxyTrust("t.consul", ""), Leaf("db", "", "")
    addresses = Bind("public", "10.0.0.1", 21000), ClusterEndpoint("127.0.0.1", 80)
    snapshot = SidecarSnapshot(*identity, *addresses, protocol, access, **fields)
    return sidecar_resources(snapshot, Assembly())


def allowing(*names: str, **fields: Any) -> ResourceSet:
    return sidecar(ServiceAccess(dict.fromkeys(names, True), others=False), **fields)


def allowed_callers(intentions: list[Intention], protocol: str, default_allows: bool) -> set[str]:
    def is_allowed(intention: Intention | None) -> bool:
        if intention is None:
            return default_allows
        return protocol != "tcp" if intention.permissions else intention.action == "allow"

    names = (*CALLERS, *SPELLINGS)
    return {name for name in names if is_allowed(deciding(intentions, name))}


@pytest.mark.parametrize("seed", range(12))
def test_a_connection_ends_exactly_when_a_caller_of_its_chain_is_forbidden(seed: int) -> None:
    rng = random.Random(seed)
    proxy = Proxy()
    default_allows = seed % 3 == 0
    rows: dict[str, Intention] = {}
    meta: dict[str, str] = {}
    connections: set[tuple[str, bytes]] = set()
    before = {True: set[str](), False: set[str]()}
    for _ in range(60):
        source = rng.choice((*CALLERS[:-1], "*"))
        disconnected = ""
        match rng.choice(("write", "write", "write", "delete", "disconnect", "restart", "restore")):
            case "write":
                row = Intention(source_name=source, destination_name="db", **rng.choice(RULES))
                rows[source.lower()] = completed(row)
            case "delete":
                rows.pop(source.lower(), None)
            case "disconnect":
                disconnected = source.lower()
                meta = with_disconnect(meta, Disconnect(proxy.now, "", source, "db"))
            case "restart":
                proxy.reconnect()
            case "restore":
                meta = {}
        intentions = sorted(rows.values(), key=rank)
        protocol = rng.choice(("tcp", "http", "grpc"))
        settings = {
            "disconnects": disconnects_of(meta, "db"),
            "config": {"max_inbound_connections": rng.choice((0, 0, 0, 9))},
            "is_application_down": rng.random() < 0.2,
            "interception": rng.choice((None, Interception(80, False, rng.random() < 0.5))),
        }
        proxy.now += 1
        access = envoy_access(intentions, default_allows=default_allows)
        proxy.update(sidecar(access, protocol, **settings))
        allowed = allowed_callers(intentions, protocol, default_allows)
        unconditional = allowed_callers(intentions, "tcp", default_allows)
        for caller, chain in connections:
            admitted = unconditional if (is_tcp := b"tcp_proxy" in chain) else allowed
            if source_hint(caller).encode() in chain:
                stays = caller in admitted and disconnected not in ("*", caller.lower())
            else:
                stays = before[is_tcp] <= admitted and not disconnected
            assert proxy.is_open(chain) == stays, (caller, intentions, protocol, disconnected)
        before = {True: unconditional, False: allowed}
        connections = {row for row in connections if proxy.is_open(row[1])}
        connections |= {(caller, proxy.connect(caller)) for caller in allowed}
    assert not proxy.warnings


def test_new_connections_reach_the_chains_of_a_proxy_that_has_just_started() -> None:
    old = Proxy()
    new = Proxy()
    old.update(allowing("web"))
    for proxy in (old, new):
        proxy.update(allowing("web", "cron", protocol="http"))
    assert len(old.listener.filter_chains) > len(new.listener.filter_chains)
    assert all(old.connect(name) == new.connect(name) for name in ("web", "api", "cron", ""))


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_the_end_of_a_wildcard_closes_what_it_admitted_although_another_source_stays(
    protocol: str,
) -> None:
    proxy = Proxy()
    proxy.update(allowing("api", protocol=protocol))
    of_api = proxy.connect("api")
    for _ in range(3):
        proxy.update(sidecar(ServiceAccess({}, others=True), protocol))
        of_web = proxy.connect("web")
        proxy.reconnect()
        proxy.update(allowing("api", protocol=protocol))
        assert not proxy.is_open(of_web)
    assert proxy.is_open(of_api)


def test_a_denial_for_one_datacenter_closes_only_the_chains_that_its_service_can_use() -> None:
    proxy = Proxy()
    everywhere = ServiceAccess({"web": True, "api": True}, others=False)
    proxy.update(sidecar(everywhere))
    connections = [proxy.connect(name) for name in ("web", "", "api")]
    in_dc2 = ServiceAccess({"api": True}, others=False, datacenter="dc2")
    proxy.update(sidecar(replace(everywhere, datacenters={"dc2": in_dc2})))
    assert list(map(proxy.is_open, connections)) == [False, False, True]


def test_a_partial_set_removes_no_listener_and_the_version_says_which_ones_are_inbound() -> None:
    proxy = Proxy()
    proxy.update(allowing("web"))
    assert inbound_listeners(proxy.versions) == tuple(proxy.versions)
    for _ in range(2):
        proxy.update(ResourceSet(is_partial=True))  # A response without a listener would fail here.
        proxy.reconnect()


def test_permissive_mode_gets_its_listener_filters_and_its_end_closes_only_plaintext() -> None:
    proxy = Proxy()
    proxy.update(allowing("web"))
    proxy.update(allowing("web", interception=Interception(80, True, False)))
    assert proxy.listener.listener_filters[0].name.endswith("original_dst")
    of_web = proxy.connect("web")
    assert b"permissive" in proxy.listener.SerializeToString()
    proxy.update(allowing("web"))
    assert proxy.is_open(of_web)
    assert b"permissive" not in proxy.listener.SerializeToString()


def test_a_retired_grpc_chain_still_speaks_http2_to_a_tcp_application() -> None:
    cluster = Cluster.FromString(allowing("web").of_type(CLUSTER)["local_app"].body)
    (options,) = cluster.typed_extension_protocol_options.values()
    kept = HttpProtocolOptions.FromString(options.value).use_downstream_protocol_config
    assert kept.HasField("http2_protocol_options")


def test_a_disconnect_concerns_only_its_destination_and_its_cluster() -> None:
    proxy = Proxy()
    proxy.update(allowing("web"))
    connection = proxy.connect("web")
    meta = with_disconnect({"team": "a"}, Disconnect(5, "", "web", "other"))
    meta = with_disconnect(meta, Disconnect(5, "acme", "*", "*"))
    proxy.update(allowing("web", disconnects=disconnects_of(meta, "db")))
    assert proxy.is_open(connection)
    meta = with_disconnect(meta, Disconnect(1, "", "*", "*"))
    proxy.update(allowing("web", disconnects=disconnects_of(meta, "db")))
    assert not proxy.is_open(connection)


def test_a_disconnect_of_an_unknown_branch_spares_the_callers_of_a_branch() -> None:
    proxy = Proxy()
    proxy.update(allowing("web"))
    connection = proxy.connect("web")
    meta = with_disconnect({}, Disconnect(5, "dc:shop9/", "*", "*"))
    for branches, is_spared in (({"shop9"}, True), (set(), False)):
        copy = disconnects_for_branch(meta, branches)
        proxy.update(allowing("web", disconnects=disconnects_of(copy, "db")))
        assert proxy.is_open(connection) == is_spared


def test_disconnects_are_bounded_and_leave_other_metadata_alone() -> None:
    meta = {"team": "a", "proconsul-disconnect-7": "malformed"}
    assert not disconnects_of(meta, "db")
    for number in range(100):
        meta = with_disconnect(meta, Disconnect(8, "", f"web{number}", "db"))
    assert meta["team"] == "a"
    assert [row.generation for row in disconnects_of(meta, "db")] == [*range(108 - KEPT_MAX, 108)]


def test_a_write_or_deletion_of_the_entry_keeps_the_requests_and_revives_no_covered_one() -> None:
    outdated = with_disconnect({"team": "a"}, Disconnect(1, "", "web", "db"))
    stored = MeshConfigEntry(meta=with_disconnect(outdated, Disconnect(2, "", "*", "db")))
    requests = {"proconsul-disconnect-2": '["","*","db"]'}
    assert MeshConfigEntry().replacing(stored).meta == requests
    assert MeshConfigEntry(meta=outdated).replacing(stored).meta == {"team": "a"} | requests
    assert stored.remainder() == MeshConfigEntry(meta=requests)
    assert MeshConfigEntry(meta={"team": "a"}).remainder() is None


def test_a_request_for_a_site_is_stored_in_its_field_and_reaches_only_that_site() -> None:
    request = SiteDisconnect(3, "", "web", "db", destination_datacenter="dc2")
    stored = MeshConfigEntry(site_disconnects=[request]).replacing(None)
    assert stored == MeshConfigEntry().replacing(stored) == stored.remainder()
    assert stored.meta is None
    assert stored.resolved_for("dc1", {}.get, is_branch=False) == MeshConfigEntry()
    there = stored.resolved_for("dc2", {}.get, is_branch=False)
    assert there == MeshConfigEntry(meta={"proconsul-disconnect-3": '["","web","db"]'})
    assert there.replacing(stored) == stored, "writing that copy back does not widen it"
    assert MeshConfigEntry(site_disconnects=[]).replacing(stored) == MeshConfigEntry()
    wider = MeshConfigEntry(meta=with_disconnect({}, Disconnect(4, "", "*", "db")))
    assert wider.replacing(stored) == wider
    assert guarded_needs(guarded_requirements(stored)) == Capability.DESTINATION_SITES
    nowhere = MeshConfigEntry(site_disconnects=[SiteDisconnect(3, "", "web", "db")])
    assert "DestinationDatacenter" in next(nowhere.problems())


def test_a_repeated_disconnect_displaces_no_other_one() -> None:
    meta = with_disconnect({}, Disconnect(1, "dc:shop1/", "web", "db"))
    for source in ("web", "*") * KEPT_MAX:
        meta = with_disconnect(meta, Disconnect(1, "", source, "db"))
    assert [(row.peer, row.source) for row in disconnects_of(meta, "db")] == [
        ("dc:shop1/", "web"),
        ("", "*"),
    ]


def test_a_burst_of_changes_displaces_its_own_chains(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retirement, "RETIRED_MAX", 4)
    proxy = Proxy()
    proxy.update(allowing("web"))
    oldest = proxy.connect()
    proxy.now += 86400
    for number in range(30):
        newest = proxy.connect()
        proxy.now += 1
        proxy.update(allowing("web", config={"max_inbound_connections": 1 + number}))
        assert proxy.is_open(oldest)
        assert proxy.is_open(newest)
    assert len(proxy.listener.filter_chains) == 1 + 4 + 1
    assert "some earlier connections are closed" in proxy.warnings[0]


def test_a_refused_chain_is_not_retired_since_it_would_spoil_all_later_updates() -> None:
    proxy = Proxy()
    proxy.refuses = lambda listener: b"connection_limit" in listener.SerializeToString()
    proxy.update(allowing("web", "api"))
    of_web = proxy.connect("web")
    of_api = proxy.connect("api")
    proxy.update(allowing("web", "api", config={"max_inbound_connections": 1}))
    proxy.update(allowing("web", protocol="http"))
    assert proxy.is_open(of_web)
    assert not proxy.is_open(of_api)


def test_an_envoy_that_refuses_retired_chains_still_gets_new_intentions() -> None:
    proxy = Proxy()
    proxy.refuses = lambda listener: listener.HasField("filter_chain_matcher")
    proxy.update(allowing("web", "api"))
    proxy.update(allowing("web"))
    assert b"/svc/api" not in proxy.listener.SerializeToString()


def test_settings_that_would_close_all_connections_wait_for_a_restart_of_envoy() -> None:
    running = Proxy()
    restarted = Proxy()
    running.update(allowing("web"))
    before = running.listener
    for proxy in (running, restarted):
        proxy.update(allowing("web", config={"balance_inbound_connections": "exact_balance"}))
    assert running.listener == before
    assert "when Envoy is restarted" in running.warnings[0]
    assert restarted.listener.HasField("connection_balance_config")


@pytest.mark.parametrize(
    "ticket",
    [
        "",
        ".9.!",
        ".9.\u00e9",
        ".999999999.AAAA",
        f".99.{b64encode(zlib.compress(bytes(1 << 20))).decode()}",
    ],
    ids=["earlier release", "not base64", "not ASCII", "too large", "understated size"],
)
def test_without_a_valid_ticket_the_listener_is_that_of_a_new_proxy(ticket: str) -> None:
    proxy = Proxy()
    new = Proxy()
    new.update(allowing("web"))
    proxy.versions = dict.fromkeys(new.versions, f"0123{ticket}")
    proxy.reconnect()
    proxy.update(allowing("web"))
    assert proxy.listener == new.listener


def test_a_ticket_that_would_not_fit_into_a_request_stays_in_the_agent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener_history, "TICKETS_BYTES_MAX", 100)
    proxy = Proxy()
    proxy.update(allowing("web"))
    connection = proxy.connect("web")
    proxy.update(allowing("web", protocol="http"))
    assert proxy.is_open(connection)
    assert all(len(version) < 100 for version in proxy.versions.values())


def test_a_hand_written_match_that_cannot_be_translated_is_sent_as_it_is() -> None:
    proxy = Proxy()
    for port in (1, 2):
        listener = Listener(
            name="own", filter_chains=[{"filter_chain_match": {"source_ports": [port]}}]
        )
        proxy.update(ResourceSet.of([XdsResource.of("own", listener)]))
    assert proxy.listener == listener
    assert "source_ports" in proxy.warnings[0]
