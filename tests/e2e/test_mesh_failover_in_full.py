"""Measures how fast calls fail over and go home, while calls arrive all the time. Run it on an idle machine.

Checks have their usual interval of 10 s, so the catalog cannot help. The spare instances are in a third
datacenter, behind gateways, too.
"""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.mesh_failures import (
    Failure,
    Services,
    dead_applications,
    dead_datacenter,
    dead_gateway,
    dead_instances,
    dead_servers,
    killed,
    partition,
    running_services,
    silent_gateway,
    silent_instances,
)

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(300),
    pytest.mark.nightly,
    pytest.mark.alone,
]

PROTOCOLS = ("tcp", "http", "http2", "grpc")
CALL_INTERVAL_S = 0.05
FAILOVER_S_MAX = 15.0
HOME_S_MAX = 55.0
"""Gossip looks for a host that it has declared dead only every 30 s, and an ejection lasts 20 s."""


class Call(NamedTuple):
    began: float
    ended: float
    answer: str


@pytest.fixture(scope="module")
def services(worlds: Worlds) -> Iterator[Services]:
    with running_services(
        worlds, spare_datacenter="dc3", check_interval="10s", protocols=PROTOCOLS
    ) as services:
        yield services


@pytest.fixture(autouse=True)
def _whole_before(services: Services) -> None:
    services.are_whole()


@contextlib.contextmanager
def _traffic(
    services: Services, interval_s: float = CALL_INTERVAL_S
) -> Iterator[dict[tuple[str, str], list[Call]]]:
    """Starts calls on all routes at a fixed rate, whether or not earlier ones have ended."""
    calls: dict[tuple[str, str], list[Call]] = {route: [] for route in services.routes}
    stopped = threading.Event()

    def call(route: tuple[str, str]) -> None:
        began = time.monotonic()
        response = services.call(*route)
        calls[route].append(Call(began, time.monotonic(), response))

    def keep_calling() -> None:
        while not stopped.wait(interval_s):
            for route in services.routes:
                pool.submit(call, route)

    with ThreadPoolExecutor(1600) as pool:
        pool.submit(keep_calling)
        try:
            time.sleep(1)
            yield calls
        finally:
            stopped.set()


def _lost(calls: list[Call]) -> list[Call]:
    return [call for call in calls if call.answer not in {"home", "spare"}]


def _slowest_s(calls: list[Call]) -> float:
    return max(call.ended - call.began for call in calls if call.answer == "spare")


def _first(calls: list[Call], response: str, since: float) -> float:
    return (
        min(call.ended for call in calls if call.answer == response and call.ended > since) - since
    )


@pytest.mark.parametrize(
    ("failure", "lasts_s"),
    [
        (dead_applications, 15),
        (dead_instances, 15),
        (silent_instances, 15),
        (dead_gateway, 15),
        (silent_gateway, 15),
        (dead_datacenter, 45),
        (partition, 45),
    ],
)
def test_calls_fail_over_within_15_seconds(
    services: Services, failure: Callable[[Services], Failure], lasts_s: float
) -> None:
    with _traffic(services) as by_route:
        failed = time.monotonic()
        with failure(services):
            time.sleep(lasts_s)
            repaired = time.monotonic()
        services.are_whole()
        time.sleep(1)
    for route, calls in by_route.items():
        print(
            f"[measured] {failure.__name__}, {' '.join(route)}:"
            f" failover {_first(calls, 'spare', failed):.2f} s, slowest call {_slowest_s(calls):.2f} s,"
            f" {len(_lost(calls))} of {len(calls)} lost, home {_first(calls, 'home', repaired):.1f} s"
        )
    for calls in by_route.values():
        assert min(call.began for call in calls if call.answer == "spare") < failed + FAILOVER_S_MAX
        assert _slowest_s(calls) < FAILOVER_S_MAX
        # A request on a connection that was already open may have been executed, and is not repeated.
        assert [call for call in _lost(calls) if call.began > failed + FAILOVER_S_MAX] == []
        assert _first(calls, "home", repaired) < HOME_S_MAX


def test_datacenters_are_tried_in_the_order_of_the_resolver(services: Services) -> None:
    """The callers' own datacenter is the last one, although it is the nearest."""
    with contextlib.ExitStack() as changes:
        for instance in services.start("last", "dc1"):
            changes.callback(services.mesh.remove, instance)
        services.fail_over_to("dc3", "dc1")
        changes.callback(services.fail_over_to, "dc3")
        with services.maintenance(services.home):
            with services.maintenance(services.spare):
                services.are_served_by("last")
            services.are_served_by("spare")
        services.are_served_by("home")
        with _traffic(services) as by_route, dead_gateway(services):
            services.are_served_by("spare")
            failed = time.monotonic()
            with killed(services.world.envoy(services.world.host("dc3-g1"))):
                services.are_served_by("last")
            services.are_served_by("spare")
    for route, calls in by_route.items():
        first_s = min(call.ended for call in calls if call.answer == "last") - failed
        print(f"[measured] second failover, {' '.join(route)}: {first_s:.2f} s")
        assert 0 < first_s < FAILOVER_S_MAX


def test_no_call_is_lost_when_the_catalog_confirms_a_failover(services: Services) -> None:
    """The catalog calls the dead target critical and healthy in turn, and Envoy must keep it ejected."""
    with dead_instances(services):
        services.are_served_by("spare")
        # 200 calls a second. Twice as many saturate two cores, and Envoy then ejects too late.
        with _traffic(services, interval_s=len(services.routes) / 200) as by_route:
            for _ in range(20):
                with services.maintenance(services.home):
                    time.sleep(0.1)
                time.sleep(0.3)
    assert _lost(list(itertools.chain(*by_route.values()))) == []


def dead_agents(services: Services) -> Failure:
    return killed(*services.programs("servers"), *services.programs("clients"))


@pytest.mark.parametrize("failure", [dead_servers, dead_agents])
def test_no_call_is_lost_while_agents_die_and_return(
    services: Services, failure: Callable[[Services], Failure]
) -> None:
    with _traffic(services) as by_route:
        with failure(services):
            time.sleep(20)
        services.are_whole()
        services.follow_the_catalog()
    assert _lost(list(itertools.chain(*by_route.values()))) == []


@pytest.mark.parametrize(
    "order",
    [
        # One order and its reverse start each program both before and after each other one.
        pytest.param(order, marks=() if order[1] == "clients" else pytest.mark.explore)
        for order in itertools.permutations(("servers", "clients", "envoys"))
    ],
    ids="-".join,
)
def test_programs_restart_in_every_order(services: Services, order: tuple[str, ...]) -> None:
    services.restart(order)
    started = time.monotonic()
    services.are_served_by("home")
    print(f"[measured] restart of {', '.join(order)}: home {time.monotonic() - started:.1f} s")
    services.follow_the_catalog()
