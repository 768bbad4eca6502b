"""The path test ends at the hop that fails, and leaves calls between services to `mesh why`."""

import socket
from typing import Any

import pytest

from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.path_ends import End
from proconsul.diagnostics.calls.path_test import PathTest
from proconsul.diagnostics.calls.report import Report
from proconsul.diagnostics.client import SiteClient
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.errors import AclNotFoundError
from proconsul.federation.status.failures import failure_of
from proconsul.net.tcp import ConnectError
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method
from tests.support.probe_report_support import Servers, failure, probe
from tests.support.why_support import NOW, TwoDatacenters, to_api


async def follow(rpc: RpcCaller, source: str, to: str) -> Report:
    ends = (End.parse(source), End.parse(to))
    client = SiteClient(rpc, "secret", "dc1")
    test = PathTest(*ends, client, lambda call: Facts(call, AllowAll(), True, NOW))
    return await test.run()


@pytest.mark.parametrize(
    ("hop", "cause", "passed"),
    [
        ("no gateway known", "no-gateway", "source route"),
        ("dial", "name-not-resolved", "source dns"),
        ("dial", "gateway-refused", "source dns tcp"),
        ("SNI", "gateway-lacks-route", "source dns tcp sni"),
        ("TLS", "remote-gateway-unreachable", "source dns tcp remote-gateway"),
        ("TLS", "certificate-expired", "source dns tcp sni tls"),
        ("ALPN", "no-common-protocol", "source dns tcp sni tls alpn"),
        ("RPC", "rpc", "source dns tcp sni tls alpn rpc"),
    ],
)
@pytest.mark.virtual_time
async def test_a_path_ends_at_the_hop_that_fails(hop: str, cause: str, passed: str) -> None:
    servers = Servers("dc1", "dc2")
    servers.probes["dc2"]["dc1"] = probe("dc1", hop, cause)
    report = await follow(servers.rpc, "dc2", "dc1")
    hops = report.paths[0].hops
    assert " ".join(step.hop for step in hops) == passed
    assert (report.verdict, report.problem, hops[-1].cause) == ("fails", hops[-1], cause)
    assert (await follow(servers.rpc, "dc1", "dc2")).verdict == "works"


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("the gateways do not answer", "The gateways do not answer."),
        ("server.dc2.consul: timed out", "The connection fails: server.dc2.consul: timed out."),
    ],
)
def test_reasons_become_sentences_and_names_keep_their_case(reason: str, shown: str) -> None:
    assert problem_of(failure("dc2", "rpc", reason=reason)).reason == shown


def test_a_failed_lookup_has_a_cause_of_its_own() -> None:
    error = ConnectError("dial tcp gateway.invalid:8443")
    error.__cause__ = socket.gaierror()
    assert failure_of(error).cause is routes.UNRESOLVED


@pytest.mark.virtual_time
async def test_a_token_that_the_destination_does_not_know_fails_last() -> None:
    servers = Servers("dc1", "dc2")
    servers.errors["dc2"] = AclNotFoundError()
    last = (await follow(servers.rpc, "dc1", "server:s1@dc2")).paths[0].hops[-1]
    assert (last.hop, last.verdict) == ("rights", "fails")


def with_probes(mesh: TwoDatacenters) -> RpcCaller:
    servers = Servers("dc1", "dc2")

    async def rpc(method: Method, request: Any) -> Any:
        is_probe_report = method in {
            methods.INTERNAL_FEDERATION_SURVEY,
            methods.OPERATOR_RAFT_GET_CONFIGURATION,
        }
        return await (servers.rpc if is_probe_report else mesh.rpc)(method, request)

    return rpc


def web_calls_api(source: str, destination: str) -> TwoDatacenters:
    """Only web may call api, which runs in the datacenter `destination`."""
    mesh = TwoDatacenters()
    sites = {"dc1": mesh.dc1, "dc2": mesh.dc2}
    sites[source].sidecar("web", to_api(destination, "local"))
    sites[destination].register("api")
    sites[destination].sidecar("api")
    sites[destination].intend("*", "*", "deny")
    sites[destination].intend("web", "api", "allow")
    for site in sites.values():
        mesh.gateway(site)
    return mesh


@pytest.mark.parametrize(("source", "to"), [("Web", "api"), ("web", "Api"), ("WEB", "API")])
@pytest.mark.parametrize("there", ["dc1", "dc2"])
@pytest.mark.virtual_time
async def test_names_mean_the_services_as_they_are_registered(
    source: str, to: str, there: str
) -> None:
    rpc = with_probes(web_calls_api("dc1", there))
    assert (await follow(rpc, f"service:{source}", f"service:{to}")).verdict == "works"


@pytest.mark.virtual_time
async def test_a_service_without_a_place_is_examined_where_it_runs() -> None:
    rpc = with_probes(web_calls_api("dc2", "dc2"))
    report = await follow(rpc, "service:web", "service:api")
    assert (report.verdict, report.datacenter, report.assumption) == ("works", "dc2", "")
    for ends in (("service:api", "dc1"), ("dc1", "service:api")):
        hops = (await follow(rpc, *ends)).paths[0].hops
        assert [(hop.datacenter, hop.verdict) for hop in hops if hop.hop == "instances"] == [
            ("dc2", "works")
        ]
    assert (await follow(rpc, "service:web@dc1", "service:api")).datacenter == "dc1"


@pytest.mark.virtual_time
async def test_a_misspelt_destination_gets_no_advice_to_add_an_upstream() -> None:
    mesh = web_calls_api("dc1", "dc2")
    mesh.dc2.sidecar("db")
    mesh.dc1.configure("service-resolver", "alias", Redirect={"Service": "db"})
    problem = (await follow(with_probes(mesh), "service:web", "service:apii")).problem
    assert problem
    assert (problem.cause, problem.remedy) == (
        "not-registered",
        "check the name, or add the service",
    )
    assert problem.reason.endswith("Did you mean api?")
    for existing in ("service:db", "service:alias"):
        problem = (await follow(with_probes(mesh), "service:web", existing)).problem
        assert problem
        assert problem.cause == "no-upstream"


@pytest.mark.virtual_time
async def test_a_redirect_leads_to_a_service_in_the_named_datacenter() -> None:
    mesh = TwoDatacenters()
    mesh.dc1.sidecar("web", to_api())
    mesh.dc2.sidecar("api")
    mesh.dc1.configure("service-resolver", "api", Redirect={"Datacenter": "dc2"})
    rpc = with_probes(mesh)
    report = await follow(rpc, "service:web", "service:api@dc2")
    assert report.verdict == "works"
    paths = [(path.target, path.role) for path in report.paths]
    assert paths[:2] == [("api in dc2", "used"), ("server s1 in dc2", "extra")]


@pytest.mark.parametrize("text", ["", "web@dc1", "server:", "service:web@", "10.0.0.1:22"])
def test_a_malformed_end_gets_the_forms(text: str) -> None:
    with pytest.raises(ValueError, match="server:NODE"):
        End.parse(text)
