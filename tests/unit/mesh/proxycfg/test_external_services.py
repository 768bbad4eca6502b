"""Only the agent's own files make it read keys for a sidecar, and TLS never falls back to clear text."""

from copy import replace
from pathlib import Path

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import UpstreamTlsContext

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.external_targets import ConfiguredTargets
from proconsul.domain.catalog import types as c
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.runtime.scope import TaskScope
from tests.support.certs import TestAuthority
from tests.support.proxy_support import ENVIRONMENT, Agent
from tests.support.services_support import check_spec
from tests.support.waiting import until


@pytest.fixture
def target(tmp_path: Path) -> ExternalTarget:
    files = TestAuthority(tmp_path).client("dc1")
    return ExternalTarget(
        host="db.test",
        port=6380,
        uses_tls=True,
        ca_file=files.ca,
        cert_file=files.certificate,
        key_file=files.key,
    )


def sidecar(target: ExternalTarget, name: str = "db") -> c.NodeService:
    proxy = c.ConnectProxyConfig(
        name, destination_service_id="db", local_service_port=target.port, config=target.as_config()
    )
    return c.NodeService(c.CONNECT_PROXY, "proxy", "proxy", port=21000, proxy=proxy)


async def cluster_of(registered: c.NodeService, *configured: c.NodeService) -> Cluster:
    targets = ConfiguredTargets(LocalState("n", 0.0))
    targets.replace(configured)
    environment = replace(ENVIRONMENT, configured_target=targets.of_sidecar)
    async with TaskScope("proxies") as scope:
        seen = Agent(scope, environment).serve(registered)
        await until(lambda: seen)
    return Cluster.FromString(seen[0].of_type(CLUSTER)["local_app"].body)


def hosts(cluster: Cluster) -> list[str]:
    members = cluster.load_assignment.endpoints[0].lb_endpoints
    return [member.endpoint.address.socket_address.address for member in members]


async def test_a_configured_target_gets_verified_tls_whatever_is_registered_later(
    target: ExternalTarget,
) -> None:
    cluster = await cluster_of(sidecar(ExternalTarget(host="other.test", port=1)), sidecar(target))
    tls = UpstreamTlsContext.FromString(cluster.transport_socket.typed_config.value)
    validation = tls.common_tls_context.validation_context
    assert hosts(cluster) == [tls.sni] == ["db.test"]
    assert [name.matcher.exact for name in validation.match_typed_subject_alt_names] == ["db.test"]
    assert validation.trusted_ca.inline_string == Path(target.ca_file).read_text()
    assert b"PRIVATE KEY" in cluster.SerializeToString()


async def test_no_other_sidecar_gets_a_key_or_calls_without_tls(target: ExternalTarget) -> None:
    unreadable = sidecar(replace(target, ca_file="/missing"))
    damaged_pin = sidecar(replace(target, ca_file="", pin="abcd"))
    pin_and_ca = sidecar(replace(target, pin="ab" * 32))
    for cluster in (
        await cluster_of(damaged_pin, damaged_pin),
        await cluster_of(pin_and_ca, pin_and_ca),
        await cluster_of(sidecar(target)),
        await cluster_of(sidecar(target, "intruder"), sidecar(target)),
        await cluster_of(unreadable, unreadable),
    ):
        assert not hosts(cluster)
        assert b"PRIVATE KEY" not in cluster.SerializeToString()


@pytest.mark.parametrize(
    ("host", "port", "uses_tls", "authority"),
    [
        ("plc", 80, False, "plc"),
        ("plc", 8080, False, "plc:8080"),
        ("plc", 443, False, "plc:443"),
        ("plc.", 443, True, "plc"),
        ("plc", 80, True, "plc:80"),
        ("2001:db8::80", 80, False, "[2001:db8::80]"),
    ],
)
def test_the_host_of_requests_has_any_port_but_the_default(
    host: str, port: int, uses_tls: bool, authority: str
) -> None:
    assert ExternalTarget(host=host, port=port, uses_tls=uses_tls).authority == authority


@pytest.mark.parametrize(
    ("url", "is_configured", "uses_key"),
    [
        ("https://db.test:6380/health", True, True),
        ("https://db.test:6380/health", False, False),
        ("https://db.test:6380@other.test/", True, False),
    ],
)
def test_only_a_configured_check_of_the_target_uses_its_key(
    target: ExternalTarget, url: str, is_configured: bool, uses_key: bool
) -> None:
    state = LocalState("n", 0.0)
    state.add_service(c.NodeService(id="db", service="db"), "")
    state.add_check(c.HealthCheck(check_id="check", service_id="db"), "", now=0.0)
    targets = ConfiguredTargets(state)
    targets.replace([sidecar(target)])
    spec = replace(check_spec("check", http=url), is_configured=is_configured)
    assert targets.of_check(spec) == (target if uses_key else None)
