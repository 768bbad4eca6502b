"""The ranking of datacenters, and its effect on discovery chains and DNS."""

import random
from typing import Any

import pytest

from proconsul.domain.catalog.nearest import WINDOW, Neighbor, rank
from proconsul.domain.mesh.call.arrival import failover_order
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover
from proconsul.domain.mesh.discovery_chain.types import ChainEntries, CompileRequest
from proconsul.mesh.envoy.names import entry_cluster

RANKED = [Neighbor("dead", 5, False), Neighbor("near", 10, True, "local"), Neighbor("far", 90)]
DEFAULT = {"Kind": "service-failover", "Name": "*", "Mode": "nearest"}


def entries(*raw: dict[str, Any]) -> ChainEntries:
    rows = {(entry.kind, entry.name): entry for entry in map(from_map, raw)}
    return ChainEntries.of(lambda kind, name: rows.get((kind, name)))


def chain(*raw: dict[str, Any], datacenter: str = "dc1", **fields: Any) -> Any:
    request = CompileRequest("api", datacenter, "t", "dc1", **{"ranking": RANKED, **fields})
    return compile_chain(request, entries(*raw))


def resolver(**fields: Any) -> dict[str, Any]:
    return {"Kind": "service-resolver", "Name": "api", **fields}


def test_jitter_does_not_change_the_ranking() -> None:
    rng = random.Random(1)
    ranking = [Neighbor("b", 82), Neighbor("a", 81)]
    for _ in range(500):
        samples = {dc: [78 + int(rng.expovariate(0.1)) for _ in range(WINDOW)] for dc in "ab"}
        assert rank(ranking, samples, "dc1", ()) == ranking


def test_a_datacenter_falls_back_only_after_several_slow_samples() -> None:
    ranking = [Neighbor("a", 10), Neighbor("b", 50)]
    assert rank(ranking, {"a": [200], "b": [50]}, "dc1", ()) == ranking
    moved = rank(ranking, {"a": [200] * WINDOW, "b": [50]}, "dc1", ())
    assert moved == [Neighbor("b", 50), Neighbor("a", 200)]


@pytest.mark.parametrize(
    ("before", "samples", "after"),
    [
        (True, [None], True),
        (True, [9, None, None], False),
        (False, [None, 9], False),
        (False, [None, 9, 9], True),
    ],
)
def test_reachability_needs_two_samples(before: bool, samples: Any, after: bool) -> None:
    assert rank([Neighbor("a", 9, before)], {"a": samples}, "dc1", ()) == [Neighbor("a", 9, after)]


def test_removed_datacenters_and_those_that_never_responded_are_not_ranked() -> None:
    ranking = rank([Neighbor("removed", 1)], {"silent": [None], "new": [7]}, "dc1", {"new"})
    assert ranking == [Neighbor("new", 7, gateway_mode="remote")]


@pytest.mark.parametrize(
    ("entry", "calls", "dns"),
    [
        (DEFAULT, "near far dead", "near far"),
        ({**DEFAULT, "Name": "api", "Mode": "none"}, "", ""),
        (resolver(Failover={"*": {"Datacenters": ["dead", "far"]}}), "dead far", "far"),
        (resolver(Failover={"*": {"Service": "other"}}), "dc1", ""),
        (resolver(DefaultSubset="v1", Subsets={"v1": {}}), "near far dead", "near far"),
        (resolver(Redirect={"Datacenter": "dc1"}), "", "near far"),
        ({"Kind": "service-defaults", "Name": "api", "ExternalSNI": "x"}, "", "near far"),
    ],
)
def test_other_entries_win_over_the_default(entry: dict[str, Any], calls: str, dns: str) -> None:
    compiled = chain(DEFAULT, entry)
    order = failover_order(compiled.nodes[compiled.start_node].resolver)
    assert [compiled.targets[key].datacenter for key in order[1:]] == calls.split()
    found = dns_failover("api", entries(DEFAULT, entry), RANKED, "dc1")
    assert [neighbor.datacenter for neighbor in found] == dns.split()


def test_servers_and_upstreams_in_another_datacenter_do_not_fail_over() -> None:
    assert dns_failover("consul", entries(DEFAULT), RANKED, "dc1") == []
    assert list(chain(DEFAULT, datacenter="far").targets) == ["api.default.far"]


def test_calls_use_gateways_unless_a_mode_is_configured() -> None:
    direct = {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "none"}}
    assert chain(DEFAULT).targets["api.default.near"].mesh_gateway.mode == "local"
    assert chain(DEFAULT, direct).targets["api.default.near"].mesh_gateway.mode == "none"


def test_a_listener_keeps_its_cluster_when_datacenters_come_and_go() -> None:
    chains = [chain(DEFAULT, ranking=r, override_mesh_gateway="remote") for r in ([], RANKED)]
    assert len({entry_cluster(compiled, compiled.start_node) for compiled in chains}) == 1
