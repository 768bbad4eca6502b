"""Calls that follow Envoy's resources do what `intention check`, `mesh why` and what-if say.

FUZZ_SECONDS   plays new seeds for this long in each federation
FUZZ_SEED      the first seed, to repeat a failure
"""

from collections.abc import Callable
from functools import cache, partial

import pytest

from tests.property.hostile_peer import seeds
from tests.sim.federation.layouts import one_server, outbound_sites, starts_from
from tests.support.agreement.cases import ALLOW_ALL, CALLEE, PERSON, Case, Failure, Rule, draw_case
from tests.support.agreement.comparison import Arrival, Call, Comparison, draw_calls
from tests.support.agreement.simulated import SimulatedDeployment, allow_by_default
from tests.support.simulation.federation import Federation
from tests.support.simulation.http_proxy import add_proxied_site
from tests.support.simulation.templates import Layout, Template

deployment_of = cache(SimulatedDeployment)
"""Adds the services only once, so that all forks of a layout share that work."""


@starts_from(outbound_sites)
def test_calls_to_outbound_only_sites_need_our_gateway_also_in_the_mode_remote(
    federation: Federation,
) -> None:
    deployment = SimulatedDeployment(federation)
    hub = deployment.sites[0]
    reads = Rule("dc1", "web", "dc:dc3", CALLEE, "allow-public")
    case = Case((*ALLOW_ALL, reads), Failure("critical-gateway", hub), "http", "remote")
    calls = [Call(hub, "web", "dc2"), Call(hub, "web", "dc3"), Call(hub, PERSON, "dc3")]
    rounds = Comparison(deployment, case, calls).play()
    assert [arrival.verdict for arrival in rounds.routed] == ["works", "depends", "fails"]
    assert {arrival.verdict for arrival in rounds.after_failure} == {"fails"}


@pytest.mark.ci
@starts_from(one_server)
def test_an_http_rule_leaves_other_requests_to_the_default_policy(federation: Federation) -> None:
    allow_by_default(federation)
    deployment = SimulatedDeployment(federation)
    rules = Rule("", "*", "", CALLEE, "deny"), Rule("", "web", "", CALLEE, "allow-public")
    call = Call(deployment.sites[0], "web", "dc1")
    rounds = Comparison(deployment, Case(rules, protocol="http"), [call]).play()
    assert rounds.routed == [Arrival("works", "dc1")]


def three_sites(federation: Federation) -> None:
    outbound_sites(federation)
    deployment_of(federation)


def _each_kind_of_site(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway", c2="client")
    federation.add_outbound_only("dc3", "-full", u1="server,gateway")
    federation.add_branch("shop4", v1="server,gateway")
    federation.add_outbound_only("shop5", "-branch", w1="server,gateway")
    add_proxied_site(federation, "dc6", "x1")


def all_sites_denying(federation: Federation) -> None:
    _each_kind_of_site(federation)
    deployment_of(federation)


def all_sites_allowing(federation: Federation) -> None:
    _each_kind_of_site(federation)
    allow_by_default(federation)
    deployment_of(federation)


def _play(deployment: SimulatedDeployment, seed: int, call_count: int) -> None:
    print(f"FUZZ_SEED={seed}")
    case = draw_case(seed, deployment.sites)
    Comparison(deployment, case, draw_calls(seed, case, deployment.sites, call_count)).play()


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("layout", "case_count", "call_count"),
    [
        pytest.param(three_sites, 3, 8, marks=pytest.mark.ci),
        pytest.param(all_sites_denying, 21, 14, marks=pytest.mark.nightly),
        pytest.param(all_sites_allowing, 7, 14, marks=pytest.mark.nightly),
    ],
)
def test_generated_cases_agree(
    templates: Callable[[Layout], Template], layout: Layout, case_count: int, call_count: int
) -> None:
    template = templates(layout)
    for seed in seeds(case_count):
        template.run(partial(_play, deployment_of(template.federation), seed, call_count))
