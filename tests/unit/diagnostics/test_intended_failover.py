"""The list of calls, the list of services and `mesh why` agree on what differs from the intended state."""

from itertools import product

import pytest

from proconsul.cli.mesh.why import render
from proconsul.diagnostics.calls.site_facts import DatacenterFacts, Inventory
from proconsul.diagnostics.inventory.calls import CallTarget, calls
from proconsul.diagnostics.inventory.service_rows import as_unknown, merge, summarise
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.options import ServiceDumpRequest
from proconsul.rpc import methods
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.why_support import Datacenter, TwoDatacenters, to_api

CRITICAL_CHECKS = {
    "failing": "http",
    "stopped": catalog.STOPPING_PREFIX + "api",
    "drained": catalog.SERVICE_MAINTENANCE_PREFIX + "api",
    "node-drained": catalog.NODE_MAINTENANCE,
}
UNUSED_ROLES = {
    "": "absent",
    "only-calling": "absent",
    "drained": "drained",
    "drained node-drained": "drained",
    "drained failing": "skipped",
    "failing": "skipped",
    "stopped": "skipped",
}
"""The role of a first choice whose instances are in these states."""


class Deployment:
    """web in dc1 calls api, which fails over to dc2. `here` and `there` list the states of the instances."""

    def __init__(self, here: str, there: str, fallback: str = "api") -> None:
        self.mesh = mesh = TwoDatacenters()
        self._failover = {"*": {"Service": fallback, "Datacenters": ["dc2"]}}
        mesh.dc1.sidecar("web", to_api("", "local"))
        mesh.dc1.configure("service-resolver", "api", Failover=self._failover)
        for datacenter, name, states in ((mesh.dc1, "api", here), (mesh.dc2, fallback, there)):
            mesh.gateway(datacenter)
            for state in states.split():
                register(datacenter, name, state)

    def targets(self, authorizer: Authorizer = EVERYTHING) -> tuple[CallTarget, ...]:
        entry = from_map({"Kind": "service-resolver", "Name": "api", "Failover": self._failover})
        inventory = Inventory({}, "dc1", authorizer, True, [])
        for datacenter in (self.mesh.dc1, self.mesh.dc2):
            facts = DatacenterFacts(datacenter.datacenter)
            facts.fill(instances(datacenter), [entry], (), ())
            inventory.datacenters[facts.name] = facts
        return calls(inventory).calls[0].targets


def register(datacenter: Datacenter, name: str, state: str) -> None:
    """Registers an instance on a node of its own. Its sidecar's alias check does not say why it fails."""
    status = "critical" if state in CRITICAL_CHECKS else "passing"
    meta = {"outbound-only": "true"} if state == "only-calling" else {}
    proxy = catalog.ConnectProxyConfig(name, name)
    sidecar = catalog.NodeService(
        catalog.CONNECT_PROXY, "proxy", "proxy", port=1, proxy=proxy, meta=meta
    )
    application = catalog.NodeService(id=name, service=name, meta=meta)
    for service, check_id in (
        (application, CRITICAL_CHECKS.get(state, "http")),
        (sidecar, "alias"),
    ):
        check = catalog.HealthCheck(check_id=check_id, service_id=service.id, status=status)
        request = registration(node=state, service=service, check=check)
        datacenter.handle(methods.CATALOG_REGISTER, request)


def instances(datacenter: Datacenter) -> list[catalog.CheckServiceNode]:
    return list(datacenter.handle(methods.INTERNAL_SERVICE_DUMP, ServiceDumpRequest()).nodes)


@pytest.mark.ci
@pytest.mark.parametrize(("here", "role"), UNUSED_ROLES.items())
def test_only_failed_instances_make_a_call_elsewhere_a_failover(here: str, role: str) -> None:
    deployment = Deployment(here, "passing")
    found = [(target.role, target.failover) for target in deployment.targets()]
    assert found == [(role, False), ("used", role == "skipped")]
    assert [path.role for path in deployment.mesh.why().paths] == [role, "used"]


@pytest.mark.ci
@pytest.mark.parametrize(("here", "there"), list(product(("", "drained", "failing"), repeat=2)))
def test_a_call_with_nowhere_to_go_always_has_a_target_to_blame(here: str, there: str) -> None:
    deployment = Deployment(here, there)
    expected = {target.role for target in deployment.targets() if not target.failover}
    assert expected & {"skipped", "drained"}
    assert deployment.mesh.outcome().startswith("fails at destination")


def test_another_service_in_place_of_one_that_is_gone_is_a_failover() -> None:
    deployment = Deployment("", "passing", fallback="spare")
    assert [target.failover for target in deployment.targets()] == [False, True]
    assert [path.role for path in deployment.mesh.why().paths] == ["skipped", "used"]


@pytest.mark.parametrize(
    ("here", "there", "is_alarming"),
    [("", "passing", False), ("passing", "", False), ("failing", "passing", True)],
)
def test_mesh_why_prints_no_failure_where_a_service_does_not_run(
    here: str, there: str, is_alarming: bool
) -> None:
    printed = "\n".join(render(Deployment(here, there).mesh.why()))
    assert ("FAILS" in printed) == ("fail over" in printed) == is_alarming


def test_a_service_that_the_token_may_not_read_is_not_gone() -> None:
    authorizer = authorizer_for('service "web" { policy = "read" }')
    assert Deployment("", "").targets(authorizer)[0].healthy is None


def test_drained_instances_are_counted_among_the_critical_ones() -> None:
    mesh = Deployment("passing drained failing stopped", "node-drained").mesh
    lists = [summarise(each.datacenter, instances(each)) for each in (mesh.dc1, mesh.dc2)]
    api = merge(lists)[0]
    assert api.instances == {"dc1": (1, 0, 3), "dc2": (0, 0, 1)}
    assert api.drained == {"dc1": 1, "dc2": 1}
    assert as_unknown("dc2", lists[1], ())["api"].drained == {}
