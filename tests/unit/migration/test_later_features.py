"""The small features of today's Consul that we lack are absent, and `migrate check` names their users."""

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2

from proconsul.domain.acl.types import ACLAuthMethod
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.interfaces.dns.questions import lookup_of
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.mesh.envoy.tls import calling_external
from proconsul.migration.differences import check_differences
from proconsul.migration.edge import check_remaining_agents
from proconsul.migration.findings import PROCONSUL, ClusterMember, Findings
from proconsul.migration.handshakes import check_handshakes
from proconsul.state.table import AUTH_METHODS
from proconsul.wire import dns
from tests.support.edge_entries import EdgeState, Json, gateway, http_route, protocol, rule
from tests.unit.mesh.proxycfg.test_api_gateway import edge, store


def _named(title: str, *entries: Json, findings: Findings | None = None) -> list[str]:
    findings = findings or Findings(store=EdgeState(*entries).fsm.store)
    check_differences(findings)
    return findings.differences.get(title, [])


def test_the_settings_of_consul_2_start_an_agent_and_get_a_warning() -> None:
    findings = Findings()
    limits = "limits { grpc_max_conns_per_client = 50 rpc_max_header_bytes = 600 }"
    findings.check_configuration([], ["-bind=127.0.0.1", "-token-dirs=/a", "-hcl", limits], {})
    assert findings.verdict == "safe"
    for key in ("grpc_max_conns_per_client", "rpc_max_header_bytes", "token_dirs"):
        assert key in str(findings.warnings)


async def test_a_client_assertion_is_refused_and_named() -> None:
    findings = Findings()
    method = ACLAuthMethod(name="m", type="oidc", config={"OIDCClientAssertion": {"Audience": []}})
    findings.store.tables.rows[AUTH_METHODS.record] = {"m": method}
    await check_handshakes(findings)
    assert "invalid keys: OIDCClientAssertion" in str(findings.obstacles)
    assert len(_named("Sign-ins have no client assertions", findings=findings)) == 1


def test_the_files_of_a_terminating_gateway_are_not_watched_and_named() -> None:
    title = "A terminating gateway reads its certificate files once"
    link = {"Name": "db", "CAFile": "/ca.pem", "CertFile": "/a.pem", "KeyFile": "/a.key"}
    entry = {"Kind": "terminating-gateway", "Name": "out", "Services": [link]}
    context = calling_external(from_map(entry).services[0], ()).typed_config.value  # type: ignore[attr-defined]
    assert b"/a.pem" in context  # Envoy watches only the files of a secret.
    assert _named(title, entry) == ["terminating-gateway/out"]
    assert _named(title, entry | {"Services": [{"Name": "db"}]}) == []


@pytest.mark.virtual_time
async def test_settings_for_the_header_server_have_no_effect_and_are_named() -> None:
    title = "An API gateway passes Server on"
    config = {"protocol": "http", "envoy_server_header_name": "shop"}
    defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": config}
    async with edge() as cluster:
        store(cluster, defaults)
        (resource,) = (await cluster.resources()).of_type(LISTENER).values()
    chain = Listener.FromString(resource.body).filter_chains[0]
    manager = http_connection_manager_pb2.HttpConnectionManager()
    assert chain.filters[-1].typed_config.Unpack(manager)
    assert manager.server_header_transformation == manager.PASS_THROUGH
    assert _named(title, defaults) == ["proxy-defaults/global"]
    assert _named(title, defaults | {"Config": {"protocol": "http"}}) == []


def test_a_name_below_api_gateway_is_no_lookup_of_a_service_and_named() -> None:
    assert lookup_of(dns.name_of("web.ingress"), dns.A, "dc1")
    assert lookup_of(dns.name_of("web.api-gateway"), dns.A, "dc1") is None
    assert _named("DNS has no names below api-gateway.consul", gateway()) == ["api-gateway/edge"]


@pytest.mark.parametrize("version", ["1.22.6", "2.0.4", PROCONSUL])
def test_a_gateway_without_routes_until_its_agent_is_replaced_is_named(version: str) -> None:
    tls = {"SDS": {"ClusterName": "sds", "CertResource": "site"}}
    route = http_route("r", rule("web", Filters={"RetryFilter": {"NumRetries": 1}}))
    state = EdgeState(protocol("web"), gateway() | {"TLS": tls}, gateway(name="plain"), route)
    state.fsm.store.tables.services["n"] = {
        name: NodeService("api-gateway", name, name) for name in ("edge", "plain")
    }
    members = [ClusterMember("s", "2.0.4", "server"), ClusterMember("n", version, "client")]
    findings = Findings(members, store=state.fsm.store)
    check_remaining_agents(findings)
    expected = ["give api-gateway/edge no"] if version == "1.22.6" else []
    found = findings.obstacles + findings.warnings
    assert all(part in text for part, text in zip(expected, found, strict=True))
