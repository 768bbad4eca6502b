"""Status and `mesh why` agree with real Envoys, on both sides of a peering through gateways."""

from functools import partial

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds
from tests.e2e.mesh_cases import Case
from tests.e2e.peered_clusters import PeeringSide, cluster_spec, peered_clusters
from tests.e2e.test_cases_of_peers import PeerCase

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]


def why(side: PeeringSide, case: PeerCase, parameter: str) -> str:
    """Returns the first cause, and the verdict of the handshake if one was made."""
    query = {"source": case.s1, "destination": case.s2, parameter: side.peer}
    report = side.primary.get("/v1/internal/mesh/why", **query)
    hops = (hop for path in report["Paths"] for hop in path["Hops"])
    handshakes = [f"handshake {hop['Verdict']}" for hop in hops if hop["Hop"] == "handshake"]
    return ", ".join([report["Problem"]["Cause"] if report["Problem"] else "works", *handshakes])


def causes(side: PeeringSide) -> list[str]:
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
            until(to_peer, accept=equals("not-exported-by-peer"))
            until(from_peer, accept=equals("not-exported"))
            until(partial(causes, west), accept=equals(["not-exported-by-peer"]))

            case.export(case.s2)
            until(from_peer, accept=equals("denied-by-default, handshake works"))
            east.allow(case.s2, case.s1)
            caller.reaches(case.s2, f"remote-{case.s2}")
            until(from_peer, accept=equals("works, handshake works"))
            until(to_peer, accept=equals("peer-decides, handshake works"))
            until(lambda: causes(east) + causes(west), accept=equals([]))

            gateway = east.world.gateways()[0]
            east.world.envoy(gateway).kill()
            until(partial(causes, east), accept=equals(["no-gateway-for-stream", "no-gateway"]))
            until(partial(causes, west), accept=equals(["peer-unreachable"]))
            east.world.start_envoy(gateway)
            until(lambda: causes(east) + causes(west), accept=equals([]))
