"""After any history, the stored statuses are those of a leader that sees only the final entries.

Users write while the leader evaluates and commits, and some of the leader's writes are lost.
"""

from random import Random

import pytest

from proconsul.domain.consul_gateways import has_ignored_restriction
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.edge.status_planner import DerivedWrite, StatusPlanner
from proconsul.util.steps import run_to_completion
from tests.support.edge_entries import (
    NEEDS_JWT,
    EdgeState,
    Json,
    gateway,
    http_route,
    listener,
    protocol,
    rule,
    tcp_route,
)

SERVICES = ("web", "api", "edge")
GATEWAYS = ("edge", "edge", "Edge", "inner")
HOSTS = ("a.test", "x.a.test", "*.a.test")


def _random_entry(rng: Random) -> Json:
    pick = rng.choice
    listeners = [
        listener("a", 1, Hostname=pick(("", *HOSTS))),
        listener("b", 2, "site", Default=pick((None, NEEDS_JWT))),
        listener("c", 3, Protocol="tcp"),
    ]
    parents = [
        {"Name": name, "SectionName": pick(("", "", "a", "c"))}
        for name in rng.sample(GATEWAYS, rng.randint(1, 2))
    ]
    backends = rule(*rng.sample(SERVICES, rng.randint(0, 2)), Filters=pick(({}, {}, NEEDS_JWT)))
    hosts = rng.sample(HOSTS, rng.randint(0, 1))
    entries: list[Json] = [
        gateway(*rng.sample(listeners, rng.randint(1, 3)), name=pick(GATEWAYS)),
        http_route(pick(SERVICES), backends, Parents=parents, Hostnames=hosts),
        tcp_route(pick(SERVICES), pick(SERVICES), Parents=parents),
        protocol(pick(SERVICES), pick(("tcp", "http", "grpc"))),
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "api"}},
        {"Kind": "inline-certificate", "Name": "site"},
        {"Kind": "jwt-provider", "Name": "login"},
        {"Kind": "bound-api-gateway", "Name": pick(GATEWAYS)},
    ]
    return rng.choices(entries, weights=(3, 4, 3, 2, 1, 1, 1, 1, 1))[0]


def _disturb(state: EdgeState, rng: Random) -> None:
    while rng.random() < 0.5:
        state.write(_random_entry(rng), rng.choice((c.UPSERT, c.UPSERT, c.UPSERT, c.DELETE)))


def _plan_among_writes(state: EdgeState, rng: Random) -> list[DerivedWrite]:
    steps = state.planner.plan(state.take_changed(), 10**9)
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return list(done.value)
        _disturb(state, rng)


def _users_entries(state: EdgeState) -> list[c.ConfigEntry]:
    entries = state.fsm.store.config_entries.all().value
    return [content(entry) for entry in entries if entry.kind != c.BOUND_API_GATEWAY]


@pytest.mark.parametrize("histories", [4, pytest.param(200, marks=pytest.mark.nightly)])
def test_statuses_converge_in_one_round_and_never_undo_a_write(histories: int) -> None:
    for seed in range(histories):
        rng = Random(seed)
        state = EdgeState()
        for _ in range(25):
            _disturb(state, rng)
            writes = _plan_among_writes(state, rng)
            before = _users_entries(state)
            for write in writes:
                if rng.random() < 0.8:
                    state.commit(*write)
            state.settle()
            assert _users_entries(state) == before, seed
            names = {name for _, name in state.fsm.store.tables.config_entries}
            fresh = StatusPlanner(state.find, "dc1", has_ignored_restriction)
            assert run_to_completion(fresh.plan(names, 0)) == [], seed
