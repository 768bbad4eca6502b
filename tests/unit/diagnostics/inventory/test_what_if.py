"""What-if and the list of calls, from facts that are made by hand."""

from copy import replace
from typing import Any

import pytest

from proconsul.diagnostics.calls.site_facts import DatacenterFacts, Inventory
from proconsul.diagnostics.calls.situation import Loss
from proconsul.diagnostics.inventory.calls import calls
from proconsul.diagnostics.inventory.impact import impact
from proconsul.diagnostics.inventory.what_if import Prediction, UnknownPartError, what_if
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.diagnosis.causes.routes import OFFLINE
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.errors import OverBudgetError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.operator.types import RaftServer
from proconsul.domain.queries import types as q

NAMES = ("dc1", "dc2", "dc3")


class Federation:
    """Three datacenters with three servers and two gateways each. web in dc3 calls api in dc1."""

    def __init__(self) -> None:
        servers = [RaftServer(node=f"s{n}", voter=True, leader=n == 1) for n in (1, 2, 3)]
        self.facts = {
            dc: DatacenterFacts(dc, servers, [o for o in NAMES if o != dc]) for dc in NAMES
        }
        self.inventory = Inventory({**self.facts}, "dc1", AllowAll(), True, [])
        exposing = {catalog.META_WAN_FEDERATION: "1"}
        for dc in NAMES:
            for node in ("g1", "g2"):
                self.register(dc, "gateway", node, kind=catalog.MESH_GATEWAY, meta=exposing)
        self.configure(
            "proxy-defaults", "global", MeshGateway={"Mode": "local"}, Config={"protocol": "http"}
        )
        self.service("dc1", "api")
        self.service("dc2", "api")
        self.service("dc3", "web", catalog.Upstream(destination_name="api", datacenter="dc1"))

    def register(
        self, dc: str, name: str, node: str, status: str = "passing", **fields: Any
    ) -> None:
        service = catalog.NodeService(id=name, service=name, **fields)
        check = catalog.HealthCheck(check_id=catalog.SERF_CHECK_ID, status=status)
        row = catalog.CheckServiceNode(catalog.Node(node=node), service, [check])
        self.facts[dc].fill([row], (), (), ())

    def service(self, dc: str, name: str, *upstreams: catalog.Upstream, node: str = "n1") -> None:
        self.register(dc, name, node)
        proxy = catalog.ConnectProxyConfig(name, upstreams=[*upstreams])
        self.register(dc, f"{name}-proxy", node, kind=catalog.CONNECT_PROXY, proxy=proxy)

    def configure(self, kind: str, name: str, **fields: Any) -> None:
        for facts in self.facts.values():
            facts.fill((), [from_map({"Kind": kind, "Name": name, **fields})], (), ())

    def fail_over(self, **target: Any) -> None:
        self.configure("service-resolver", "api", Failover={"*": target})

    def intend(self, source: str, destination: str, action: str) -> None:
        rule = Intention("", "", "default", source, "default", destination, action=action)
        for facts in self.facts.values():
            facts.fill((), (), (), [rule])

    def without(self, **lost: str) -> Prediction:
        loss = Loss(**{kind: frozenset(names.split()) for kind, names in lost.items()})
        return what_if(self.inventory, loss)

    def routes_without(self, **lost: str) -> list[tuple[str, str, str]]:
        return [
            (
                " ".join(row.callers) or row.destination,
                row.outcome,
                row.after.datacenter if row.after else "",
            )
            for row in self.without(**lost).routes
        ]


@pytest.fixture
def federation() -> Federation:
    return Federation()


def test_instances_elsewhere_do_not_help_without_a_failover(federation: Federation) -> None:
    found = federation.without(datacenters="dc1")
    assert found.verdict == "outage"
    assert [(s.name, s.outcome, s.remains_in) for s in found.services] == [
        ("api", "nowhere", ["dc2"])
    ]


def test_a_resolver_fails_over_to_the_first_datacenter_with_instances(
    federation: Federation,
) -> None:
    federation.fail_over(Datacenters=["dc3", "dc2"])
    assert federation.without(datacenters="dc1").verdict == "degraded"
    assert federation.routes_without(datacenters="dc1") == [("web", "fails-over", "dc2")]
    assert federation.routes_without(datacenters="dc1 dc2") == [("web", "nowhere", "")]


def test_calls_need_a_gateway_at_both_ends(federation: Federation) -> None:
    federation.fail_over(Datacenters=["dc2"])
    assert federation.routes_without(gateways="dc1/g1") == []
    assert federation.routes_without(gateways="dc1/g1 dc1/g2/gateway") == [
        ("web", "fails-over", "dc2")
    ]
    assert federation.routes_without(gateways="dc3/g1 dc3/g2") == [("web", "nowhere", "")]


@pytest.mark.parametrize(
    "barrier", [{"tunnelled": frozenset({"dc1"})}, {"is_behind_http_proxy": True}]
)
def test_a_barrier_makes_the_mode_remote_need_our_gateways(
    federation: Federation, barrier: dict[str, Any]
) -> None:
    federation.configure("proxy-defaults", "global", MeshGateway={"Mode": "remote"})
    assert federation.routes_without(gateways="dc3/g1 dc3/g2") == []
    federation.inventory.datacenters["dc3"] = replace(federation.facts["dc3"], **barrier)
    assert federation.routes_without(gateways="dc3/g1 dc3/g2") == [("web", "nowhere", "")]


def test_a_failover_with_http_rules_depends_on_the_request(federation: Federation) -> None:
    federation.fail_over(Datacenters=["dc2"])
    rules = [IntentionPermission("deny", IntentionHTTPPermission(path_prefix="/admin"))]
    rule = Intention("", "", "default", "web", "default", "api", permissions=rules)
    federation.facts["dc2"].fill((), (), (), [rule])
    (route,) = federation.without(datacenters="dc1").routes
    assert (route.outcome, route.depends_on_request) == ("fails-over", True)
    federation.configure("service-defaults", "api", Protocol="tcp")
    assert federation.routes_without(datacenters="dc1") == [("web", "nowhere", "")]


def test_a_failover_that_intentions_deny_leads_nowhere(federation: Federation) -> None:
    federation.service("dc2", "spare")
    federation.fail_over(Service="spare", Datacenters=["dc2"])
    federation.intend("web", "spare", "deny")
    assert federation.routes_without(datacenters="dc1") == [("web", "nowhere", "")]


def test_a_failover_to_a_silent_datacenter_is_unknown(federation: Federation) -> None:
    federation.fail_over(Datacenters=["dc2"])
    federation.inventory.datacenters["dc2"] = None
    assert federation.without(datacenters="dc1").verdict == "unknown"


def test_only_instances_of_the_subset_count(federation: Federation) -> None:
    federation.service("dc1", "api", node="s2")
    assert federation.routes_without(servers="dc1/s2") == [("web", "reduced", "dc1")]
    subsets = {"new": {"Filter": "Node.Node == s2"}}
    federation.configure("service-resolver", "api", DefaultSubset="new", Subsets=subsets)
    assert federation.routes_without(servers="dc1/s2") == [("web", "nowhere", "")]


def test_ingress_gateways_call_through_terminating_gateways(federation: Federation) -> None:
    federation.register("dc2", "in", "edge", kind=catalog.INGRESS_GATEWAY)
    federation.register("dc2", "out", "exit", kind=catalog.TERMINATING_GATEWAY)
    federation.register("dc2", "billing", "external")
    federation.configure("terminating-gateway", "out", Services=[{"Name": "billing"}])
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}
    federation.configure("ingress-gateway", "in", Listeners=[listener])
    assert federation.routes_without(gateways="dc2/exit") == [("in", "nowhere", "")]


@pytest.mark.parametrize(
    ("nearest", "expected"), [(1, ("nowhere", "")), (2, ("fails-over", "dc2"))]
)
def test_a_lost_datacenter_still_counts_among_the_nearest_of_a_template(
    federation: Federation, nearest: int, expected: tuple[str, str]
) -> None:
    query = q.PreparedQuery(
        name="geo-",
        template=q.QueryTemplateOptions(q.NAME_PREFIX_MATCH),
        service=q.ServiceQuery("${name.suffix}", q.QueryDatacenterOptions(nearest)),
    )
    federation.facts["dc3"].fill((), (), [query], ())
    assert ("geo-api", *expected) in federation.routes_without(datacenters="dc1")


@pytest.mark.parametrize(
    ("lost", "causes"),
    [
        ({"servers": "dc2/s1"}, "dc2 election, dc2 no-tolerance"),
        ({"servers": "dc2/s1 dc2/s2 dc2/s3"}, "dc2 servers-lost"),
        ({"servers": "dc1/s2 dc1/s3"}, "dc1 quorum-lost, dc2 primary-lost, dc3 primary-lost"),
        ({"datacenters": "dc1"}, "dc2 primary-lost, dc3 primary-lost"),
        ({"gateways": "dc2/g1"}, "dc2 fewer-gateways"),
        ({"gateways": "dc2/g1 dc2/g2"}, "dc2 gateways-lost"),
    ],
)
def test_consequences_are_named(federation: Federation, lost: dict[str, str], causes: str) -> None:
    found = federation.without(**lost).consequences
    assert ", ".join(f"{row.datacenter} {row.cause}" for row in found) == causes


def test_a_server_that_has_already_failed_does_not_vote(federation: Federation) -> None:
    federation.register("dc2", "consul", "s3", "critical")
    assert federation.without(servers="dc2/s2").quorums[0].lost


def test_an_unknown_name_is_refused_with_the_known_ones(federation: Federation) -> None:
    with pytest.raises(UnknownPartError, match='"s1" is unknown; the token sees dc1/s1, '):
        federation.without(servers="s1")


def test_calls_name_the_intention_of_the_highest_precedence(federation: Federation) -> None:
    federation.fail_over(Datacenters=["dc3", "dc2"])
    federation.intend("web", "*", "allow")
    federation.intend("*", "api", "deny")
    (call,) = calls(federation.inventory, "api").calls
    assert [target.role for target in call.targets] == ["used", "absent", "standby"]
    assert {(t.decision, t.intention and t.intention.source) for t in call.targets} == {
        ("deny", "*")
    }


def test_calls_fail_over_if_the_service_behind_a_terminating_gateway_is_lost(
    federation: Federation,
) -> None:
    federation.register("dc1", "exit", "n2", kind=catalog.TERMINATING_GATEWAY)
    federation.register("dc1", "db", "s3")
    federation.service("dc2", "db")
    federation.service("dc1", "job", catalog.Upstream(destination_name="db"))
    federation.configure("terminating-gateway", "exit", Services=[{"Name": "db"}])
    federation.configure("service-resolver", "db", Failover={"*": {"Datacenters": ["dc2"]}})
    assert federation.routes_without(servers="dc1/s3") == [("job", "fails-over", "dc2")]


def test_a_report_stops_when_its_time_is_used_up(federation: Federation) -> None:
    inventory = federation.inventory
    inventory.budget_s = 0
    with pytest.raises(OverBudgetError):
        calls(inventory)


def test_dns_and_calls_follow_the_ranking_of_their_datacenter(federation: Federation) -> None:
    federation.configure("service-failover", "api", Mode="nearest")
    federation.facts["dc3"].ranking = [Neighbor("dc2", 10), Neighbor("dc1", 50)]
    federation.service("dc3", "shop", catalog.Upstream(destination_name="api"))
    moved = [("shop", "fails-over", "dc1"), ("api", "fails-over", "dc1")]
    assert federation.routes_without(datacenters="dc2") == moved
    assert federation.routes_without(servers="dc2/s1 dc2/s2 dc2/s3") == moved


def test_a_service_outside_of_the_mesh_fails_over_by_dns(federation: Federation) -> None:
    federation.configure("service-failover", "*", Mode="nearest")
    federation.facts["dc1"].ranking = [Neighbor("dc3", 10), Neighbor("dc2", 50)]
    for name in ("dc1", "dc2"):
        federation.register(name, "db", "n1")
    (db,) = (row for row in federation.without(datacenters="dc1").services if row.name == "db")
    assert (db.outcome, db.fails_over_to[0].datacenter) == ("fails-over", "dc2")


@pytest.mark.parametrize(
    ("lost", "advice"),
    [
        ({"servers": "dc2/s1 dc2/s2"}, "three or five servers"),
        ({"gateways": "dc2/g1 dc2/g2"}, "two mesh gateways"),
        ({"datacenters": "dc1"}, "enable_token_replication"),
    ],
)
def test_only_missing_precautions_are_advised(
    federation: Federation, lost: dict[str, str], advice: str
) -> None:
    assert advice not in federation.without(**lost).consequences[0].remedy
    dc2 = federation.facts["dc2"]
    dc2.servers = dc2.servers[:2]
    dc2.gateways = dc2.gateways[:1]
    dc2.lacks_token_replication = True
    assert advice in federation.without(**lost).consequences[0].remedy


def test_a_relay_needs_its_gateways_but_not_its_servers(federation: Federation) -> None:
    federation.facts["dc3"].next_hops = {"dc1": ("dc2",)}
    assert federation.routes_without(servers="dc2/s1 dc2/s2 dc2/s3", gateways="dc2/g1") == []
    assert federation.routes_without(gateways="dc2/g1 dc2/g2") == [("web", "nowhere", "")]
    causes = federation.without(datacenters="dc2").consequences
    assert [row.cause for row in causes if row.datacenter == "dc3"] == ["primary-lost", "cut-off"]


@pytest.mark.parametrize(
    ("mode", "verdict"), [("local", "degraded"), ("remote", "outage"), ("none", "outage")]
)
def test_only_the_mode_local_gets_around_a_lost_link(
    federation: Federation, mode: str, verdict: str
) -> None:
    federation.facts["dc3"].next_hops = {"dc1": ("dc1", "dc2")}
    federation.facts["dc1"].next_hops = {"dc3": ("dc3", "dc2")}
    federation.configure("proxy-defaults", "global", MeshGateway={"Mode": mode})
    assert federation.without(links="dc1/dc3").verdict == verdict


def test_a_site_that_is_cut_off_is_an_outage_although_no_upstream_leads_there(
    federation: Federation,
) -> None:
    found = federation.without(gateways="dc2/g1", machines="dc2/g2")
    assert (found.verdict, found.routes) == ("outage", [])
    assert federation.without(links="dc1/dc2").verdict == "outage"


def test_the_last_gateway_of_a_lone_datacenter_may_have_callers(federation: Federation) -> None:
    federation.inventory.datacenters = {"dc1": federation.facts["dc1"]}
    assert federation.without(gateways="dc1/g1 dc1/g2").verdict == "unknown"


def test_a_part_of_an_offline_site_has_unknown_effects(federation: Federation) -> None:
    federation.inventory.datacenters["dc2"] = None
    federation.inventory.gaps.append(FindingRow.of(OFFLINE.found(datacenter="dc2")))
    assert federation.without(gateways="dc1/g1").verdict == "degraded"
    assert federation.without(gateways="dc2/g1").verdict == "unknown"


def test_calls_to_an_outbound_only_site_need_our_gateways_in_every_mode(
    federation: Federation,
) -> None:
    federation.configure("proxy-defaults", "global", MeshGateway={"Mode": "remote"})
    assert federation.routes_without(gateways="dc3/g1 dc3/g2") == []
    federation.facts["dc3"].tunnelled = frozenset({"dc1"})
    assert federation.routes_without(gateways="dc3/g1 dc3/g2") == [("web", "nowhere", "")]


def exported_as(service: str) -> catalog.ServiceConnect:
    """Returns the names without which no proxy calls an imported instance."""
    domain = "11111111-2222-3333-4444-555555555555.consul"
    names = catalog.PeerMeta(
        sni=[f"{service}.default.default.acme.external.{domain}"],
        spiffe_id=[f"spiffe://{domain}/ns/default/dc/far/svc/{service}"],
    )
    return catalog.ServiceConnect(peer_meta=names)


def imported_api(federation: Federation) -> None:
    """dc3 imports the `api` of acme, and has one of its own."""
    federation.service("dc3", "api")
    proxy = catalog.ConnectProxyConfig("api")
    federation.register(
        "dc3",
        "p",
        "far",
        kind=catalog.CONNECT_PROXY,
        proxy=proxy,
        peer_name="acme",
        connect=exported_as("api"),
    )


def test_a_call_to_a_peer_is_not_one_to_our_service_of_that_name() -> None:
    federation = Federation()
    local = catalog.MeshGatewayConfig("local")
    imported_api(federation)
    upstream = catalog.Upstream(destination_name="api", destination_peer="acme", mesh_gateway=local)
    federation.service("dc3", "shop", upstream)
    federation.intend("shop", "api", "allow")
    [call] = calls(federation.inventory, "shop").calls
    [target] = call.targets
    assert (call.destination, target.datacenter) == ("api.acme.peer", "acme.peer")
    assert (target.healthy, target.decision) == (1, "unknown")
    assert call not in calls(federation.inventory, "api").calls
    lost = federation.without(gateways="dc3/g1 dc3/g2").routes
    assert ("api.acme.peer", "nowhere") in [(route.destination, route.outcome) for route in lost]


def test_calls_fail_over_to_a_peer_if_it_exports_the_service() -> None:
    federation = Federation()
    federation.fail_over(Targets=[{"Peer": "acme"}])
    assert federation.without(datacenters="dc1").routes[0].after is None
    imported_api(federation)
    after = federation.without(datacenters="dc1").routes[0].after
    assert after is not None
    assert (after.service, after.healthy) == ("api.acme.peer", 1)


@pytest.mark.parametrize(("shared", "fails_over"), [({"dc1"}, False), ({"dc1", "dc3"}, True)])
def test_a_datacenter_without_a_choice_does_not_fail_over(
    shared: set[str], fails_over: bool
) -> None:
    federation = Federation()
    federation.service("dc1", "db")
    federation.service("dc3", "shop", catalog.Upstream(destination_name="db"))
    proxy = catalog.ConnectProxyConfig("db")
    federation.register(
        "dc3", "db-proxy", "n2", "critical", kind=catalog.CONNECT_PROXY, proxy=proxy
    )
    facts = federation.facts["dc3"]
    facts.ranking = [Neighbor("dc1", reachable=True)]
    facts.fill((), [Choices(frozenset(shared)).entry("db", shared)], (), ())
    routes = federation.without(datacenters="dc1").routes
    assert any("shop" in route.callers for route in routes) == fails_over


@pytest.mark.parametrize(
    ("entry", "is_branch", "remains_in"),
    [
        (None, False, []),
        ({"Mode": "nearest"}, False, ["dc2"]),
        ({"Mode": "nearest"}, True, []),
        ({"Mode": "nearest", "Separate": ["dc1"]}, False, []),
        ({"Mode": "nearest", "Separate": ["dc2"]}, False, []),
    ],
)
def test_a_namesake_does_not_make_a_cut_service_available(
    federation: Federation, entry: dict[str, Any] | None, is_branch: bool, remains_in: list[str]
) -> None:
    if entry:
        federation.configure("service-failover", "api", **entry)
    for facts in federation.facts.values() if is_branch else ():
        facts.roles = facts.roles.with_branch("dc1")
    (service,) = impact(federation.inventory, {("dc3", "dc1")}, {}).services
    assert service.remains_in == remains_in
