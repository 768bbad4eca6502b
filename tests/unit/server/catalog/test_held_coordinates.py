"""Held coordinates are rarely committed, and still give the distances of a simulated network."""

import random
from itertools import combinations

import pytest

from proconsul.domain.catalog.coordinate import Coordinate, NodeCoordinate
from proconsul.gossip.core.serf.coordinate import CoordinateClient, VivaldiCoordinate
from proconsul.server.catalog.held_coordinates import HeldCoordinates

PROBE_S = 2
REPORT_S = 20


class Lan:
    """Nodes on a line, whose positions are in milliseconds. It also stands for the stored coordinates."""

    def __init__(self, positions_ms: dict[str, float], jitter_ms: float) -> None:
        self.positions_ms = positions_ms
        self.commits = 0
        self._jitter_ms = jitter_ms
        self._rng = random.Random(1)
        self._clients = {name: CoordinateClient(self._rng) for name in positions_ms}
        self._stored: dict[str, Coordinate] = {}
        self._held = HeldCoordinates(self)
        self._now = 0

    def set_of(self, node: str) -> dict[str, Coordinate]:
        return {"": self._stored[node]} if node in self._stored else {}

    def run(self, seconds: int) -> None:
        for _ in range(seconds // PROBE_S):
            self._now += PROBE_S
            for name, client in self._clients.items():
                other = self._rng.choice([each for each in self._clients if each != name])
                rtt_ms = self.true_ms(name, other) + self._rng.expovariate(1 / self._jitter_ms)
                at = client.update(other, self._clients[other].coordinate, rtt_ms / 1000)
                if self._now % REPORT_S == 0:
                    coord = Coordinate(list(at.vec), at.error, at.adjustment, at.height)
                    self._held.hold(NodeCoordinate(name, "", coord))
            rows = self._held.take_due(self._now)
            self.commits += bool(rows)
            self._stored |= {row.node: row.coord for row in rows}

    def true_ms(self, one: str, other: str) -> float:
        return 0.2 + abs(self.positions_ms[one] - self.positions_ms[other])

    def largest_error_ms(self) -> float:
        """Compares the round trips that the stored coordinates give with the true ones."""
        at = {
            name: VivaldiCoordinate(tuple(row.vec), row.error, row.adjustment, row.height)
            for name, row in self._stored.items()
        }
        return max(
            abs(1000 * at[one].distance_to(at[other]) - self.true_ms(one, other))
            for one, other in combinations(self.positions_ms, 2)
        )


@pytest.mark.parametrize(("jitter_ms", "commits_max"), [(0.1, 2), (1.0, 8)])
def test_a_steady_network_needs_few_commits_in_two_hours(
    jitter_ms: float, commits_max: int
) -> None:
    lan = Lan({"a": 0, "b": 0.5, "c": 2}, jitter_ms)
    lan.run(3600)
    lan.commits = 0
    lan.run(2 * 3600)
    assert lan.commits <= commits_max
    assert lan.largest_error_ms() < 3 * jitter_ms


def test_the_racks_of_a_new_cluster_can_be_told_apart_after_five_minutes() -> None:
    lan = Lan({"a": 0, "b": 0, "c": 1, "d": 1, "e": 2, "f": 2}, jitter_ms=0.05)
    lan.run(300)
    assert lan.largest_error_ms() < 0.4


def test_after_a_quiet_hour_a_longer_route_shows_within_a_minute_and_is_exact_after_ten() -> None:
    lan = Lan({"a": 0, "b": 0.5, "c": 2, "d": 3}, jitter_ms=0.1)
    lan.run(3600)
    lan.positions_ms["d"] = 40
    lan.run(60)
    assert lan.largest_error_ms() < 20
    lan.run(540)
    assert lan.largest_error_ms() < 4


def test_an_unchanged_coordinate_is_never_committed() -> None:
    lan = Lan({}, 0)
    lan._stored["a"] = Coordinate([0.0] * 8, error=1.5)
    lan._held.hold(NodeCoordinate("a", "", Coordinate([0.0] * 8, error=0.1)))
    assert lan._held.take_due(1e9) == []
