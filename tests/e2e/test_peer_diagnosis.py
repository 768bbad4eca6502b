"""Status and `mesh why` agree with real Envoys, on both sides of a peering through gateways."""

from __future__ import annotations

from functools import partial

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.mesh_cases import Case, becomes
from tests.e2e.peered_clusters import Cluster, cluster_spec, peered_clusters
from tests.e2e.test_cases_of_peers import PeerCase

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]


def why(side: Cluster, case: PeerCase, parameter: str) -> str:
    """Returns the first cause, and the verdict of the handshake if one was made."""
    query = {"source": case.s1, "destination": case.s2, parameter: side.peer}
    report = side.primary.get("/v1/internal/mesh/why", **query)
    hops = (hop for path in report["Paths"] for hop in path["Hops"])
    handshakes = [f"handshake {hop['Verdict']}" for hop in hops if hop["Hop"] == "handshake"]
    return ", ".join([report["Problem"]["Cause"] if report["Problem"] else "works", *handshakes])


def causes(side: Cluster) -> list[str]:
    [peer] = side.primary.get("/v1/internal/peering-status")["Peers"]
    return [problem["Cause"] for problem in peer["Problems"] if problem["Severity"] != "warning"]


def test_both_sides_name_each_missing_step_of_a_call(worlds: Worlds) -> None:
    with peered_clusters(worlds, cluster_spec(), cluster_spec()) as pair:
        east = pair.east
        west = pair.west
        with Case(east) as remote, Case(west) as local:
            case = PeerCase(west, east, local, remote)
            to_peer = partial(why, west, case, "peer")
            from_peer = partial(why, east, case, "source-peer")
            caller = case.caller(west.upstream(case.s2))
            case.serve_there(case.s2, "somebody-else")
            becomes(to_peer, "not-exported-by-peer")
            becomes(from_peer, "not-exported")
            becomes(partial(causes, west), ["not-exported-by-peer"])

            case.export(case.s2)
            becomes(from_peer, "denied-by-default, handshake works")
            east.allow(case.s2, case.s1)
            caller.reaches(case.s2, f"remote-{case.s2}")
            becomes(from_peer, "works, handshake works")
            becomes(to_peer, "peer-decides, handshake works")
            becomes(lambda: causes(east) + causes(west), [])

            gateway = east.world.gateways()[0]
            east.world.envoy(gateway).kill()
            becomes(partial(causes, east), ["no-gateway-for-stream", "no-gateway"])
            becomes(partial(causes, west), ["peer-unreachable"])
            east.world.start_envoy(gateway)
            becomes(lambda: causes(east) + causes(west), [])
