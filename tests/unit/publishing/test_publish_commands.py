"""`services publish` and `services unpublish` with a real agent, which has an edge but no Envoy."""

import io
import json
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.domain.mesh.edge.published import AUTHOR
from proconsul.publishing.backends import SiteBackend, choose_backend
from proconsul.publishing.changes import StoredEntries
from proconsul.publishing.placement import EdgeInstance, Placement
from proconsul.publishing.planner import plan_withdrawal
from proconsul.testing.agent import DevAgent, running_agent
from proconsul.util.command_errors import CommandError
from tests.support.certs import TestAuthority
from tests.support.edge_entries import listener
from tests.support.edge_routes import route, rule, token_of

# In this order, no entry is needed by a later one.
KINDS = (
    "http-route", "route-policy", "api-gateway", "acme-certificate", "inline-certificate",
    "service-intentions", "service-router", "service-splitter", "service-resolver",
    "service-failover", "service-defaults", "jwt-provider",
)  # fmt: skip
CA = "-acme-directory https://127.0.0.1:1/dir"


class Operator:
    def __init__(self, agent: DevAgent, directory: Path) -> None:
        self.client = agent.client
        self.authority = TestAuthority(directory)
        self.address_flags = "-http-addr", agent.address

    def run(self, line: str, status: int = 0) -> str:
        verb, *words = line.split()
        flags = ["-wait=0s"] if verb == "publish" else []
        output = io.StringIO()
        with redirect_stdout(output), redirect_stderr(output):
            code = main(["services", verb, *self.address_flags, *flags, *words])
        assert code == status, output.getvalue()
        return output.getvalue()

    def refused(self, line: str) -> str:
        before = self.entries()
        output = self.run(line, status=1)
        assert self.entries() == before
        return output

    def files(self, *names: str, expired: bool = False) -> str:
        files = self.authority.issue("".join(names), names, expired=expired)
        return f"-cert-file {files.certificate} -key-file {files.key}"

    def entries(self) -> set[str]:
        found = {f"{kind}/{row['Name']}" for kind in KINDS for row in self.client.config.list(kind)}
        return found | {
            f"{row.source_name}>{row.destination_name}" for row in self.client.intention.list()
        }

    def write(self, kind: str, name: str, **fields: Any) -> None:
        stored = self.client.config.get(kind, name) or {"Kind": kind, "Name": name}
        stored.pop("Status", None)
        assert self.client.config.put(stored | fields)


@pytest.fixture(scope="module")
def agent() -> Iterator[DevAgent]:
    with running_agent({"default_intention_policy": "deny"}) as running:
        sidecars = [
            {
                "Service": f"{name}-proxy",
                "Kind": "connect-proxy",
                "Proxy": {"DestinationServiceName": name},
            }
            for name in ("web", "api")
        ]
        native = {"Service": "native", "Connect": {"Native": True}}
        for service in ({"Service": "edge", "Kind": "api-gateway"}, *sidecars, native):
            body = {"Node": "n1", "Address": "127.0.0.1", "Service": service | {"Port": 1}}
            running.client.catalog.register(body=body)
        yield running


@pytest.fixture
def operator(agent: DevAgent, tmp_path: Path) -> Iterator[Operator]:
    yield Operator(agent, tmp_path)
    client = agent.client
    for kind in KINDS:
        for entry in client.config.list(kind):
            client.config.delete(kind, entry["Name"])
    for row in client.intention.list():
        client.intention.delete_by_id(row.id)


def test_the_json_has_the_changes_but_no_private_key(operator: Operator) -> None:
    def document(line: str) -> Any:
        with redirect_stdout(io.StringIO()) as stdout:
            assert main(["services", *line.split(), "-format=json", *operator.address_flags]) == 0
        assert "PRIVATE KEY" not in stdout.getvalue()
        return json.loads(stdout.getvalue())

    line = f"publish web -host shop.test -wait=0s {operator.files('shop.test')}"
    for option in ("-dry-run", ""):
        result = document(f"{line} {option}")
        assert result["DryRun"] == bool(option)
        assert "shop.test" in [(row["Entry"] or {}).get("Name") for row in result["Changes"]]
    assert document("unpublish web")["Changes"]


def test_unpublishing_keeps_what_other_routes_need_and_finally_only_the_protocol(
    operator: Operator,
) -> None:
    first = f"publish web -host a.shop.test -host b.shop.test {operator.files('*.shop.test')}"
    operator.run(first)
    assert not operator.run(first)
    operator.run("publish api -host a.shop.test -path /api -rate-limit 5/s -datacenter dc1")
    assert "Change" in operator.run("publish api -host a.shop.test -path /api -datacenter *")
    everything = operator.entries()
    operator.run("unpublish web -host b.shop.test -keep-connections")
    assert everything - operator.entries() == {"http-route/b.shop.test"}
    operator.run("unpublish web")
    assert everything - operator.entries() == {
        "service-intentions/web",
        "http-route/a.shop.test",
        "http-route/b.shop.test",
        "edge>web",
    }
    operator.run("unpublish api")
    assert operator.entries() == {"service-defaults/web", "service-defaults/api"}


def test_a_dry_run_writes_nothing_and_shows_no_key_even_of_a_combined_file(
    operator: Operator, tmp_path: Path
) -> None:
    files = operator.authority.issue("a", ["a.test"])
    key = Path(files.key).read_text()
    both = tmp_path / "both.pem"
    both.write_text(Path(files.certificate).read_text() + key)
    output = operator.run(f"publish web -host a.test -cert-file {both} -key-file {both} -dry-run")
    assert "BEGIN CERTIFICATE" in output
    assert "PRIVATE KEY" not in output
    assert not operator.entries()


def test_a_repeated_command_keeps_the_restrictions_that_it_does_not_name(
    operator: Operator,
) -> None:
    keys = {"Remote": {"URI": "https://127.0.0.1:1/keys"}}
    operator.write("jwt-provider", "login", JSONWebKeySet=keys)
    line = f"publish web -host a.test {operator.files('a.test')}"
    operator.run(f"{line} -jwt-provider login -rate-limit 9/m -cors-origin https://b.test")
    assert not operator.run(line)
    operator.run(f"{line} -jwt-provider none -rate-limit none -cors-origin none")
    assert "login" not in str(operator.client.config.get("http-route", "a.test")["Rules"])
    assert "route-policy/a.test" not in operator.entries()


def test_a_timeout_stays_until_it_is_changed(operator: Operator) -> None:
    def timeouts_after(options: str) -> object:
        operator.run(f"{line} {options}")
        (rule,) = operator.client.config.get("http-route", "a.test")["Rules"]
        return rule["Filters"].get("TimeoutFilter")

    line = f"publish web -host a.test {operator.files('a.test')}"
    assert timeouts_after("-timeout 2s") == {"RequestTimeout": 2e9, "IdleTimeout": 0}
    assert not operator.run(line)
    assert timeouts_after("-timeout 10m") == {"RequestTimeout": 600e9, "IdleTimeout": 600e9}
    assert timeouts_after("-timeout none") is None
    for wrong in ("30", "-1s", "1us", "501h"):
        assert "such as 30s" in operator.refused(f"{line} -timeout={wrong}")


def _open_site(operator: Operator, options: str = "") -> str:
    """Publishes `web`, and returns the command that protects its /admin."""
    operator.write(
        "jwt-provider", "login", JSONWebKeySet={"Remote": {"URI": "https://127.0.0.1:1"}}
    )
    operator.run(f"publish web -host a.shop.test {operator.files('*.shop.test')} {options}")
    return "publish web -host a.shop.test -path /admin -jwt-provider login"


def _split(operator: Operator, service: str, to: str) -> None:
    for name in (service, to):
        operator.write("service-defaults", name, Protocol="http")
    operator.write("service-splitter", service, Splits=[{"Service": to, "Weight": 100}])


@pytest.mark.parametrize(
    ("of_open", "of_admin", "target"),
    [("-datacenter dc1", "", "web"), ("", "-datacenter dc1", "web"), ("", "", "v2")],
)
def test_a_jwt_protects_what_is_behind_an_alias_or_splitter_and_spares_the_open_path(
    operator: Operator, of_open: str, of_admin: str, target: str
) -> None:
    protect = _open_site(operator, of_open)
    if target != "web":
        _split(operator, "web", target)
        operator.run("publish web -host a.shop.test -force")
    operator.run(f"{protect} {of_admin}")
    assert not operator.run(protect)
    assert "not published" in operator.run("unpublish v2")
    _split(operator, "api", target)
    assert "responds with 500" in operator.refused("publish api -host b.shop.test")


def test_a_jwt_breaks_no_other_route_without_consent(operator: Operator) -> None:
    protect = _open_site(operator)
    _split(operator, "api", "web")
    operator.run("publish api -host b.shop.test")
    assert "b.shop.test responds with 500" in operator.refused(protect)
    assert "Warning" in operator.run(f"{protect} -force")
    assert not operator.run(protect)


def _listed(operator: Operator, name: str) -> list[str]:
    [only] = operator.client.config.get("http-route", name)["Rules"]
    return [row["Name"] for row in only["Services"]]


def test_only_the_first_publication_and_force_add_what_a_services_routing_leads_to(
    operator: Operator,
) -> None:
    _split(operator, "web", "v2")
    line = f"publish web -host a.shop.test {operator.files('*.shop.test')}"
    assert "also reach v2, by the routing of web" in operator.run(line)
    operator.run("publish web -host b.shop.test")
    assert _listed(operator, "a.shop.test") == _listed(operator, "b.shop.test") == ["web", "v2"]

    _split(operator, "web", "wiki")
    for again in (line, "publish web -host c.shop.test"):
        assert "also reach wiki" in operator.refused(again)
    operator.run(f"{line} -force")
    assert _listed(operator, "a.shop.test") == ["web", "wiki"]
    assert "also reach wiki" in operator.refused("publish web -host b.shop.test")


def test_the_service_of_a_peer_is_listed_apart_from_its_local_namesake(operator: Operator) -> None:
    operator.write("service-defaults", "web", Protocol="http")
    failover = {"*": {"Targets": [{"Service": "wiki", "Peer": "acme"}]}}
    operator.write("service-resolver", "web", Failover=failover)
    line = f"publish web -host a.test {operator.files('a.test')}"
    assert "also reach wiki.acme.peer" in operator.run(line)
    assert "http-route" not in operator.run(line)
    assert _listed(operator, "a.test") == ["web"]
    assert "Delete the http-route" in operator.run("unpublish web")


def test_streams_are_closed_when_their_route_ends_or_demands_another_jwt(
    operator: Operator,
) -> None:
    def closes(line: str) -> bool:
        requests = operator.client.config.list("mesh")
        is_announced = "open streams to web" in operator.run(line)
        assert is_announced == (operator.client.config.list("mesh") != requests)
        return is_announced

    protect = _open_site(operator)
    assert not closes("publish web -host b.shop.test")
    assert closes("unpublish web -host b.shop.test")
    assert closes(protect)
    assert not closes(f"{protect} -rate-limit 5/s")
    assert not closes("publish web -host a.shop.test -path /admin/export")
    assert not closes("unpublish web -keep-connections")


def test_a_protected_path_is_not_opened_by_accident(operator: Operator) -> None:
    protect = _open_site(operator)
    operator.run(protect)
    assert "a.shop.test/admin reaches web" in operator.refused("unpublish web -path /admin")
    assert "b.shop.test/admin reaches web" in operator.refused("publish web -host b.shop.test")
    operator.run(f"{protect} -host b.shop.test")
    operator.run("publish web -host b.shop.test")
    output = operator.run("unpublish web")
    assert output.index("b.shop.test\n") < output.index("~admin")


def _protection(operator: Operator, name: str) -> tuple[bool, int]:
    """Returns whether a route below a.shop.test needs a JWT, and its rate limit."""
    rules = operator.client.config.get("http-route", f"a.shop.test~{name}")["Rules"]
    policy = operator.client.config.get("route-policy", f"a.shop.test~{name}")
    return "login" in str(rules), policy["RateLimit"]["RequestsPerClient"] if policy else 0


def test_a_narrower_path_inherits_protection_unless_it_is_opened(operator: Operator) -> None:
    protect = _open_site(operator)
    below = "publish web -host a.shop.test -path"
    operator.run(f"{below} /ADMIN/earlier")
    operator.run(f"{below} /admin/open -jwt-provider none -rate-limit none")
    operator.run(f"{protect} -rate-limit 5/s")
    assert "inherits -jwt-provider" in operator.run(f"{below} /admin/export -rate-limit 100/s")
    operator.run(f"{below} /admin/open/more")
    operator.run(f"{below} /admins")
    operator.run(f"{protect} -rate-limit 6/s")
    assert not operator.run(protect)
    assert _protection(operator, "ADMIN~earlier") == (True, 6)
    assert _protection(operator, "admin~export") == (True, 100)
    for name in ("admin~open", "admin~open~more", "admins"):
        assert _protection(operator, name) == (False, 0)
    assert "without a JWT" in operator.refused("publish web -host b.shop.test -path /admin/export")


def test_a_path_inherits_from_an_operators_wildcard_but_never_without_its_claims(
    operator: Operator,
) -> None:
    _open_site(operator)
    operator.run("unpublish web")
    rules = [
        rule("/staff", "web", JWT=token_of("login")),
        rule("/admin", "web", JWT=token_of("login", role="admin")),
    ]
    operator.write("http-route", "own", **route("own", *rules, Hostnames=["*.shop.test"]))
    line = f"publish web -host a.shop.test {operator.files('a.shop.test')} -path"
    assert "cannot inherit its claims" in operator.refused(f"{line} /admin/x")
    operator.run(f"{line} /staff/x")
    assert _protection(operator, "staff~x") == (True, 0)


def test_a_path_is_not_published_without_the_authorizer_of_a_wider_one(operator: Operator) -> None:
    _open_site(operator)
    listeners = [listener("https", 443, "a.shop.test")]
    operator.write("api-gateway", "edge", Listeners=listeners, ExtAuthz={"Enabled": False})
    admin = rule("/admin", "web", ExtAuthz={"Enabled": True})
    operator.write("http-route", "own", **route("own", admin, Hostnames=["a.shop.test"]))
    line = f"publish web -host a.shop.test {operator.files('a.shop.test')} -path /admin/x"
    assert "cannot inherit its ExtAuthz" in operator.refused(line)


def test_an_operators_narrower_route_is_reported_whichever_comes_first(
    operator: Operator, agent: DevAgent, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def warnings(path: str, **fields: Any) -> str:
        file = tmp_path / "route.json"
        file.write_text(
            json.dumps(route("own", rule(path, "web"), Hostnames=["a.shop.test"], **fields))
        )
        assert main(["config", "write", "-http-addr", agent.address, str(file)]) == 0
        return capsys.readouterr().err

    protect = _open_site(operator)
    assert not warnings("/admin/export")
    output = operator.run(f"{protect} -rate-limit 5/s")
    assert "own serves a part of a path of a.shop.test~admin without its JWT" in output
    [remaining] = warnings("/ADMIN/export", Meta={"jwt-provider": "none"}).splitlines()
    assert "without its rate limit" in remaining
    assert not warnings("/admins")


def test_a_path_of_a_native_service_needs_an_operators_intention(operator: Operator) -> None:
    line = f"publish native -host a.test -path /api {operator.files('a.test')}"
    assert "intention create -replace edge native" in operator.refused(line)
    operator.client.intention.put(source="edge", destination="native", action="allow")
    operator.run(line)


def _admitted(operator: Operator, service: str) -> list[str]:
    intention = operator.client.intention.get(source="edge", destination=service)
    if not intention.permissions:
        return [intention.action]
    *allowances, last = intention.permissions
    assert (last.action, last.http.path_prefix) == ("deny", "/")
    return [row.http.path_exact or f"{row.http.path_prefix}*" for row in allowances]


def test_the_intention_admits_only_published_paths_whatever_another_service_redirects(
    operator: Operator,
) -> None:
    _open_site(operator)
    line = "publish api -host b.shop.test -path"
    operator.run(f"{line} /webhook")
    operator.write("service-resolver", "web", Redirect={"Service": "api"})
    operator.run(f"{line} /v1")
    assert _admitted(operator, "api") == ["/v1", "/v1/*", "/webhook", "/webhook/*"]
    assert "further paths of api" in operator.refused("publish web -host a.shop.test")
    operator.run("unpublish api -path /v1")
    assert _admitted(operator, "api") == ["/webhook", "/webhook/*"]
    operator.run("publish web -host a.shop.test -force")
    assert not operator.run(f"{line} /webhook")
    assert _admitted(operator, "api") == ["allow"]
    operator.run("unpublish web")
    assert _admitted(operator, "api") == ["/webhook", "/webhook/*"]


def test_where_all_calls_are_allowed_the_edge_still_reaches_only_published_services(
    operator: Operator,
) -> None:
    intentions = operator.client.intention
    intentions.put(source="*", destination="*", action="allow")
    line = f"publish web -protocol http -host a.test {operator.files('a.test')}"
    operator.run(line)
    assert not operator.run(line)
    assert intentions.check(source="edge", destination="web").allowed
    assert not intentions.check(source="edge", destination="api").allowed
    intentions.delete(source="edge", destination="*")
    assert not operator.run(line)  # Routes of the operator may rely on the default by now.


def test_an_intention_of_an_earlier_release_narrows_and_follows_rewrites(
    operator: Operator,
) -> None:
    operator.client.intention.put(
        source="edge", destination="api", action="allow", description=AUTHOR
    )
    operator.write("service-defaults", "api", Protocol="http")
    rewrite = {"Match": {"HTTP": {"PathPrefix": "/v1/a"}}, "Destination": {"PrefixRewrite": "/b"}}
    operator.write("service-router", "api", Routes=[rewrite])
    operator.run(f"publish api -host a.test -path /v1 {operator.files('a.test')}")
    assert _admitted(operator, "api") == ["/b*", "/v1", "/v1/*"]


def test_an_alias_stays_while_a_splitter_names_it(operator: Operator) -> None:
    _open_site(operator, "-datacenter dc1")
    _split(operator, "api", "edge_dc1_web")
    assert "edge_dc1_web" not in operator.run("unpublish web")


def test_the_entries_of_an_operator_are_neither_changed_nor_deleted(operator: Operator) -> None:
    operator.client.intention.create(source_name="edge", destination_name="web", action="allow")
    operator.run(f"publish web -host a.test -rate-limit 5/s {operator.files('a.test')}")
    operator.write("route-policy", "a.test", RateLimit={"Requests": 7})
    assert "An operator" in operator.refused("publish web -host a.test -rate-limit 6/s")
    operator.write("api-gateway", "edge", Meta={"team": "ops"})
    assert operator.run("unpublish web -keep-connections") == "==> Delete the http-route a.test\n"

    operator.run("publish web -host a.test")
    operator.write("http-route", "a.test", Hostnames=["a.test", "b.test"])
    assert "stays public" in operator.refused("unpublish web")
    assert "An operator" in operator.refused("publish api -host a.test -replace")
    assert "already serves" in operator.refused("publish api -host b.test")
    renewal = operator.run(f"publish web -host a.test {operator.files('a.test')}")
    assert renewal.startswith("==> Change the inline-certificate")
    assert "route" not in renewal


def test_unpublishing_closes_a_service_whose_intentions_have_metadata(operator: Operator) -> None:
    denial = {"Name": "api", "Action": "deny"}
    operator.write("service-intentions", "web", Sources=[denial], Meta={"team": "shop"})
    operator.run(f"publish web -host a.test {operator.files('a.test')}")
    assert "edge>web" in operator.entries()
    operator.run("unpublish web")
    assert operator.entries() & {"edge>web", "api>web"} == {"api>web"}


def test_a_concurrent_edit_stops_the_plan(operator: Operator) -> None:
    operator.run(f"publish web -host a.test {operator.files('a.test')}")
    writes, _ = plan_withdrawal("web", (), "", StoredEntries(operator.client))
    operator.write("http-route", "a.test", Hostnames=["b.test"])
    with pytest.raises(CommandError, match="changed meanwhile"):
        writes[0].apply(operator.client)


def test_publishing_overrules_no_intention_and_surprises_no_caller(operator: Operator) -> None:
    line = f"publish web -host a.test {operator.files('a.test')}"
    operator.write("service-intentions", "web", Sources=[{"Name": "edge", "Action": "deny"}])
    assert "denies" in operator.refused(line)
    operator.write("service-intentions", "web", Sources=[{"Name": "api", "Action": "allow"}])
    assert "calls of api" in operator.refused(line)
    operator.write("service-defaults", "web", MaxInboundConnections=5)
    assert "An operator" in operator.refused(f"{line} -protocol http")
    operator.write("service-defaults", "web", Protocol="http")
    public = {"Action": "allow", "HTTP": {"PathPrefix": "/public"}}
    operator.write("service-intentions", "web", Sources=[{"Name": "*", "Permissions": [public]}])
    assert "intention" not in operator.run(line)
    assert "-replace" in operator.refused("publish api -host a.test")
    assert "has no wbe" in operator.refused("publish wbe -host a.test -replace -datacenter dc1")


def test_consent_holds_for_later_hosts_but_not_for_another_ca(operator: Operator) -> None:
    assert "-agree-to-terms" in operator.refused(f"publish web -host a.test {CA}")
    operator.run(f"publish web -host a.test {CA} -agree-to-terms")
    operator.run("publish web -host b.test")
    assert operator.client.config.get("acme-certificate", "b.test")["Directory"] in CA
    assert "-agree-to-terms" in operator.refused(f"publish web -host c.test {CA}2")


def test_a_certificate_is_replaced_only_by_one_that_serves_all_its_hosts(
    operator: Operator,
) -> None:
    line = "publish web -host a.test"
    assert "not for a.test" in operator.refused(f"{line} {operator.files('*.a.test')}")
    assert "expired" in operator.refused(f"{line} {operator.files('a.test', expired=True)}")
    operator.run(f"{line} -host b.test {operator.files('a.test', 'b.test')}")
    assert "Delete" not in operator.run(f"{line} {operator.files('a.test')}")
    assert (
        operator.run(f"{line} {operator.files('a.test', 'b.test', 'c.test')}").count("Delete") == 2
    )
    assert "Delete" not in operator.run(f"{line} -host b.test {CA} -agree-to-terms")


@pytest.mark.parametrize(
    ("homes", "failover", "expected"),
    [
        ({"dc1"}, None, ""),
        ({"dc2"}, None, "dc2"),
        ({"dc2", "dc3"}, {"Datacenters": ["dc2", "dc3"]}, ""),
        ({"dc2"}, {"Separate": ["dc2"]}, "dc2"),
        ({"dc2"}, {"Separate": ["dc1"]}, "dc2"),
        ({"dc1", "dc2"}, {"Datacenters": ["dc2"]}, None),
        (set(), {}, None),
    ],
)
def test_the_command_never_guesses_among_namesakes(
    operator: Operator, homes: set[str], failover: dict[str, Any] | None, expected: str | None
) -> None:
    if failover is not None:
        operator.write("service-failover", "web", Mode="nearest", **failover)
    placement = Placement([EdgeInstance("dc1", "n1", "", False)], homes, claimants={"shop1"})
    stored = StoredEntries(operator.client)
    if expected is None:
        with pytest.raises(CommandError, match="-datacenter"):
            choose_backend("web", placement, stored)
    else:
        assert choose_backend("web", placement, stored) == SiteBackend("web", expected)
