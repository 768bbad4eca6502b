"""The servers' review of a write: its remarks, its refusals and its permissions."""

import json
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.diagnostics.review.endpoint import reviews
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import PolicyRules, Resource, Rule
from proconsul.domain.catalog.types import NodeService, RegisterRequest
from proconsul.domain.errors import PeeringDisabledError, PermissionDeniedError, UnknownMethodError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.domain.peering.requests import IndexedPeerings
from proconsul.domain.review import types as r
from proconsul.interfaces.http.review import decode_review
from proconsul.rpc import methods
from tests.support.blocking import run_blocking
from tests.support.http_requests import make, send_request
from tests.unit.cli.cli_support import fake_agent
from tests.unit.mesh.intentions.test_called_sites import IN_EU, WEB, group, primary
from tests.unit.mesh.intentions.test_holding_denials import put
from tests.unit.mesh.intentions.test_intention_entries import HTTP, Server, entry

PATH = "/v1/internal/config/review"
EFFECTS = r.OPENS, r.CLOSES, r.CHANGES


def intention(source: str, to: str, action: str = "allow", op: str = "upsert") -> dict[str, Any]:
    return {"Op": op, "Intention": {"SourceName": source, "DestinationName": to, "Action": action}}


def review(server: Server, *changes: Any, token: Authorizer | None = None, **fields: Any) -> Any:
    request = decode_review(json.dumps({"Changes": changes, **fields}).encode())
    version = server.store.version
    result = server.handle(methods.CONFIG_ENTRY_REVIEW, request, token)
    assert server.store.version == version
    return result


def texts(result: r.Review, *kinds: str) -> list[str]:
    assert not result.refusal
    return [remark.text for remark in result.remarks if remark.kind in kinds]


def reviewer(*entries: dict[str, Any]) -> Server:
    server = primary(entry({"Name": "*", "Action": "deny"}, Name="*"), *entries)
    server.serve(reviews(server))
    return server


def test_a_review_says_what_an_intention_opens_and_closes_and_which_denial_it_overrides() -> None:
    server = reviewer()
    result = review(server, intention("web", "db"))
    assert texts(result, *EFFECTS) == ["This allows web => db."]
    assert texts(result, r.OVERRIDES) == ["web => db overrides the denial * => *."]
    missing = review(server, intention("web", "db", op="delete"))
    assert "There is no intention web => db." in texts(missing, r.UNMATCHED)
    put(server, "web", "db")
    assert texts(review(server, intention("web", "db")), *EFFECTS) == []
    assert texts(review(server, intention("web", "dc:dc2/db", "deny")), *EFFECTS) == [
        "This denies web => db in dc2."
    ]
    assert texts(review(server, intention("web", "db", op="delete")), r.CLOSES) == [
        "This denies web => db."
    ]


def test_a_deleted_allow_that_closes_nothing_names_the_one_that_remains() -> None:
    server = reviewer(entry(WEB, WEB | {"Name": "*"}))
    result = review(server, intention("web", "db", op="delete"))
    assert texts(result, *EFFECTS) == []
    assert texts(result, r.STILL_ALLOWED) == [
        "* => db remains, and allows calls. To end those, run"
        " `proconsul intention create -replace -deny web db`."
    ]


def test_a_review_of_an_entry_names_the_sources_that_it_drops_or_limits() -> None:
    reads = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
    server = reviewer(HTTP, entry(WEB, WEB | {"Name": "till"}))
    assert "This denies till => db." in texts(review(server, {"Entry": entry(reads)}), r.CLOSES)
    peer = {"Intention": intention("web", "db")["Intention"] | {"SourcePeer": "acme"}}
    assert review(server, peer | {"Op": "create"}).refusal == ""


def test_other_members_of_a_group_are_reported_where_they_change_a_decision() -> None:
    server = reviewer(group("shop1"), entry(IN_EU, WEB | {"DestinationDatacenter": "dc2"}))
    assert texts(review(server, {"Entry": group("shop12", "dc2")}), *EFFECTS) == [
        "This denies web => db in shop1.",
        "This allows web => db in shop12.",
    ]


@pytest.mark.parametrize("name", ["dc2/api", "api@dc2", "api.dc2", "api.dc2:80"])
def test_a_name_with_a_site_in_it_is_refused_in_any_form_of_write(name: str) -> None:
    lower = {
        "kind": "service-intentions",
        "name": name,
        "sources": [{"name": "a", "action": "deny"}],
    }
    for change in intention("web", name, "deny"), intention(name, "db", "deny"), {"Entry": lower}:
        result = review(reviewer(), change)
        assert "dc:dc2/api" in result.refusal
        assert not result.is_enforced


def test_an_unknown_site_or_service_is_a_warning_for_a_denial() -> None:
    result = review(reviewer(), intention("*", "dc:mars/apii", "deny"))
    warnings = [remark.text for remark in result.remarks if remark.is_warning]
    assert [text.partition(" is ")[0] for text in warnings] == [
        'No service "apii"',
        "No datacenter mars",
    ]


LISTENER = {"Name": "plain", "Port": 80, "Protocol": "http"}
GATEWAY = {"Kind": "api-gateway", "Name": "edge", "Listeners": [LISTENER]}
SECURE = LISTENER | {"TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "sohp"}]}}


def route(service: str = "db", **parent: str) -> dict[str, Any]:
    rules = [{"Services": [{"Name": service}]}]
    parents = [{"Name": "edge"} | parent]
    return {"Kind": "http-route", "Name": "shop", "Parents": parents, "Rules": rules}


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        ({"Entry": route(Name="edje")}, 'from the gateway "edje": gateway was not found'),
        ({"Entry": route(SectionName="plaen")}, 'no http listener named "plaen"'),
        ({"Entry": route("bd")}, 'service-defaults of "bd"'),
        ({"Op": "delete", "Entry": GATEWAY}, '"shop" gets no calls from the gateway "edge"'),
        ({"Entry": GATEWAY | {"Listeners": [SECURE]}}, 'certificate "sohp" not found'),
        ({"Entry": {"Kind": "gateway-policy", "Name": "edje"}}, "has no effect"),
        (
            {
                "Entry": {
                    "Kind": "service-resolver",
                    "Name": "db",
                    "Redirect": {"Datacenter": "cd2"},
                }
            },
            "No datacenter cd2 is known",
        ),
    ],
)
def test_a_name_that_leads_nowhere_is_a_warning(change: dict[str, Any], warning: str) -> None:
    remarks = review(reviewer(HTTP, GATEWAY, route()), change).remarks
    assert any(warning in remark.text and remark.is_warning for remark in remarks), remarks


def test_a_route_and_its_gateway_may_come_in_one_change() -> None:
    policy = {"Kind": "gateway-policy", "Name": "edge"}
    changes = ({"Entry": row} for row in (route(), policy, GATEWAY))
    assert texts(review(registered(reviewer(HTTP), "db"), *changes), r.UNMATCHED) == []


def registered(server: Server, service: str) -> Server:
    request = RegisterRequest(node="n1", address="192.0.2.1", service=NodeService(service=service))
    server.handle(methods.CATALOG_REGISTER, request)
    return server


def add_peering(server: Server, name: str) -> None:
    peering = p.Peering("11111111-1111-1111-1111-111111111111", name)
    run_blocking(server.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering)))


ALL_HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
TO_CART = {"Kind": "service-resolver", "Name": "shop", "Redirect": {"Service": "cart"}}
EXPORTS = {
    "Kind": "exported-services",
    "Name": "default",
    "Services": [{"Name": "cart", "Consumers": [{"Peer": "acme"}]}],
}


@pytest.mark.parametrize(
    "fields",
    [
        {"Kind": "service-router", "Routes": [{"Destination": {"Service": "cart"}}]},
        {"Kind": "service-splitter", "Splits": [{"Weight": 100, "Service": "cart"}]},
        {"Kind": "tcp-route", "Services": [{"Name": "cart"}]},
        {"Kind": "http-route", "Rules": [{"Services": [{"Name": "cart"}]}]},
        {"Kind": "terminating-gateway", "Services": [{"Name": "cart"}]},
        EXPORTS,
        TO_CART,
    ],
)
def test_a_new_backend_that_is_registered_nowhere_is_a_warning(fields: dict[str, Any]) -> None:
    def is_warned(server: Server, *others: Any) -> bool:
        changes = ({"Entry": row} for row in (written, *others))
        remarks = review(server, *changes).remarks
        return any('No service "cart" is' in row.text and row.is_warning for row in remarks)

    written = {"Name": "shop"} | fields
    alias = TO_CART | {"Name": "cart", "Redirect": {"Service": "db"}}
    assert is_warned(reviewer(ALL_HTTP))
    assert not is_warned(registered(reviewer(ALL_HTTP), "cart"))
    assert not is_warned(reviewer(ALL_HTTP), alias)
    assert not is_warned(reviewer(ALL_HTTP, written))


def test_a_backend_is_not_looked_up_in_a_peer_or_without_permission() -> None:
    in_peer = TO_CART | {"Redirect": {"Service": "cart", "Peer": "acme"}}
    assert texts(review(reviewer(), {"Entry": in_peer}), r.UNMATCHED) == []
    token = Authorizer(PolicyRules(operator="write"), default_allow=False)
    tcp = {"Kind": "tcp-route", "Name": "shop", "Services": [{"Name": "cart"}]}
    assert texts(review(reviewer(), {"Entry": tcp}, token=token), r.UNMATCHED) == []


def test_an_export_to_an_unknown_peer_is_a_warning_for_a_reader_of_peerings() -> None:
    def is_warned(token: Authorizer | None = None) -> bool:
        remarks = review(server, {"Entry": EXPORTS}, token=token).remarks
        return any('has no peer "acme"' in row.text and row.is_warning for row in remarks)

    server = reviewer()
    assert is_warned()
    assert not is_warned(Authorizer(PolicyRules(mesh="write"), default_allow=False))
    add_peering(server, "acme")
    assert not is_warned()


def test_a_new_failover_for_a_service_that_is_registered_nowhere_is_a_warning() -> None:
    def warnings(server: Server, name: str) -> list[str]:
        return texts(review(server, {"Entry": failover | {"Name": name}}), r.UNMATCHED)

    failover = {"Kind": "service-failover", "Name": "crat", "Mode": "nearest"}
    server = registered(reviewer(), "cart")
    (warning,) = warnings(server, "crat")
    assert 'No service "crat" is' in warning
    assert warnings(server, "cart") == warnings(server, "*") == []
    assert warnings(reviewer(failover), "crat") == []


@pytest.mark.parametrize(
    "written",
    [
        entry(WEB | {"Peer": "acme"}),
        TO_CART | {"Redirect": {"Service": "cart", "Peer": "acme"}},
        {
            "Kind": "service-resolver",
            "Name": "shop",
            "Failover": {"*": {"Targets": [{"Peer": "acme"}]}},
        },
    ],
)
def test_a_new_peer_is_a_warning_only_if_no_datacenter_has_it(
    written: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def call(method: Any, request: Any) -> Any:
        if method is methods.CATALOG_LIST_DATACENTERS:
            return ["dc1", "dc2"]
        if method is methods.STATUS_LEADER:
            return "192.0.2.2:8300"
        if method is not methods.PEERING_LIST:
            raise UnknownMethodError(method.name)
        if isinstance(in_dc2, Exception):
            raise in_dc2
        return IndexedPeerings(peerings=[p.Peering(name=in_dc2)])

    def is_warned(token: Authorizer | None = None) -> bool:
        remarks = review(server, {"Entry": written}, token=token).remarks
        return any('has a peer "acme"' in row.text and row.is_warning for row in remarks)

    server = primary(branches=())
    server.serve(reviews(server))
    monkeypatch.setattr(server, "call", call)
    in_dc2: str | Exception = "other"
    assert is_warned()
    rules = PolicyRules(prefix={Resource.SERVICE: (Rule("", "write", "write"),)})
    assert not is_warned(Authorizer(rules, default_allow=False))
    in_dc2 = "acme"
    assert not is_warned()
    in_dc2 = TimeoutError()
    assert not is_warned()
    in_dc2 = PeeringDisabledError()
    assert is_warned()
    server.write(written)
    assert not is_warned()


def test_a_review_returns_the_refusals_of_the_write() -> None:
    server = reviewer(entry({"Name": "dc:dc1/web", "Action": "allow"}))
    for change, reason in (
        (intention("web", "dc:dc2/db", "deny"), "would not hold"),
        (intention("dc:dc1/web", "db", op="create"), "exists already"),
        (intention("web", "group:us/db"), "there is no group us"),
        (intention("web", "db", "permit"), "Action must be set"),
        ({"Entry": entry()}, "At least one source"),
    ):
        result = review(server, change)
        assert reason in result.refusal
        assert result.is_enforced


def test_a_review_needs_the_permissions_of_the_write_and_a_preview_those_to_read_everything() -> (
    None
):
    server = reviewer(entry(WEB))
    own = PolicyRules(exact={Resource.SERVICE: (Rule("db", "read", "write"),)})
    everything = PolicyRules(prefix={Resource.SERVICE: (Rule("", "read"),)}, operator="read")
    owner, reader = (Authorizer(rules, default_allow=False) for rules in (own, everything))
    (stored,) = (row for row in server.listed() if row.destination_name == "*")
    for change in (
        intention("web", "*"),
        {"Op": "delete", "Intention": {"ID": stored.id}},
        {"Entry": entry(WEB, Name="other")},
        {"Op": "delete", "Entry": entry(Name="*")},
    ):
        for token, is_preview in (owner, False), (owner, True), (reader, False):
            with pytest.raises(PermissionDeniedError):
                review(server, change, token=token, IsPreview=is_preview)
        assert not review(server, change, token=reader, IsPreview=True).refusal
    # The owner may not learn whether this caller is registered.
    for token, is_told in (None, True), (owner, False):
        remarks = texts(review(server, intention("secret", "db"), token=token), r.UNMATCHED)
        assert any("secret" in text for text in remarks) == is_told


async def test_the_agent_says_that_older_servers_review_nothing_and_refuses_a_malformed_body() -> (
    None
):
    api, agent = make()
    agent.responses[methods.CONFIG_ENTRY_REVIEW] = UnknownMethodError("method ConfigEntry.Review")
    for status, body in (
        (501, {"Changes": [intention("a", "b")]}),
        (400, {"Changes": [{}]}),
        (400, {"X": 1}),
    ):
        assert (await send_request(api, "POST", PATH, json.dumps(body).encode())).status == status


@pytest.mark.parametrize("status", [404, 501])
def test_without_a_review_a_dry_run_fails_and_a_write_says_so(
    status: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(monkeypatch) as agent:
        agent.responses[PATH] = (status, "")
        agent.responses["/v1/connect/intentions"] = (200, '{"ID": "1"}')
        assert main(["intention", "create", "-dry-run", "web", "db"]) == 1
        assert "cannot be reviewed, and was not made" in capsys.readouterr().err
        assert main(["intention", "create", "web", "db"]) == 0
    output = capsys.readouterr()
    assert output.out == "Created: web => db (allow)\n"
    assert "was not reviewed" in output.err


@pytest.mark.parametrize("status", [429, 500])
def test_a_failed_review_stops_an_allow_but_no_denial(
    status: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(monkeypatch) as agent:
        agent.responses[PATH] = (status, "too busy")
        agent.responses["/v1/connect/intentions"] = (200, '{"ID": "1"}')
        assert main(["intention", "create", "web", "db"]) == 1
        assert main(["intention", "create", "-deny", "web", "db"]) == 0
    output = capsys.readouterr()
    assert output.out == "Created: web => db (deny)\n"
    assert "was not reviewed: too busy" in output.err


def test_no_pair_is_written_if_a_later_one_would_be_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(monkeypatch) as agent:
        agent.responses[PATH] = (200, {"Refusal": "it would not hold", "IsEnforced": True})
        assert main(["intention", "create", "-deny", "a", "b", "c", "d"]) == 1
        assert [request[1] for request in agent.requests] == [PATH]
    assert "No intention was created: it would not hold" in capsys.readouterr().err


def test_a_name_with_other_capitals_neither_finds_an_intention_nor_reveals_it() -> None:
    server = reviewer(entry(WEB))
    rules = PolicyRules(exact={Resource.SERVICE: (Rule("DB", "read", "write"),)})
    token = Authorizer(rules, default_allow=False)
    for op in "create", "upsert", "delete":
        stored, absent = (
            str(review(server, intention(source, "DB", op=op), token=token)).replace(source, "")
            for source in ("web", "till")
        )
        assert stored == absent
    # The write would delete nothing.
    assert texts(review(server, intention("Web", "db", op="delete")), *EFFECTS) == []
