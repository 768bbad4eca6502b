"""Traffic between dc2 and the primary, and how long it takes to follow a change of their link."""

import http.client
import json
import secrets
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

from proconsul.client import calls
from proconsul.dev.api import Api
from proconsul.dev.detour_proof import wait_for_route
from proconsul.dev.mesh import Mesh, call, upstream
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.mesh.envoy.pools import REDUNDANT_STALE_S_MAX
from proconsul.testing.worlds import NetnsNetwork, World
from tests.e2e.e2e_support import QUIET_MACHINE, cluster_stat

DETOUR_S = 15.0
WITHOUT_AGENTS_S = 60.0
RETURN_S = 60.0
ONE_WAY = [("dc1", "dc2")]
BOTH_WAYS = [("dc1", "dc2"), ("dc2", "dc1")]
CALLS = ("tcp", "http")
ALL = (*CALLS, "rpc", "replication")
_SETTLED_S = 12.0
"""Longer than the interval at which agents ask for round trips, which can change all clusters."""
_POOLED = 16
_PAYLOAD_BYTES = 50_000
"""Much more than gossip and health checks send during a call, so a relay's counters show its route."""


class Link:
    """`web` in dc2 calls the services `tcp` and `http` in dc1."""

    def __init__(self, world: World) -> None:
        assert isinstance(world.network, NetnsNetwork)
        self.world = world
        self.network = world.network
        self.mesh = Mesh(world, "3s")
        self.network.close_firewall()
        for name in CALLS:
            self.mesh.configure("service-defaults", name, Protocol=name)
            self.mesh.intention("web", name, "allow")
            self.mesh.service(world.host("dc1-g1"), name)
        upstreams = [upstream(name, "dc1", mode="local") for name in CALLS]
        self.web = self.mesh.service(world.host("dc2-g1"), "web", *upstreams)
        for name in CALLS:
            self.web.reaches(name, name)
        self._fill_pool()

    def name_relays(self, *names: str) -> None:
        """Returns when the gateways of both ends have checked their routes, and the relays forward.

        No end checks its last route, so their checks say nothing about that relay.
        """
        self.mesh.primary.execute(calls.federation.set_relays(relays=names))

        def check() -> None:
            for here, there in BOTH_WAYS:
                pattern = rf"^cluster\.(server\.)?{there}\..*health_check\.healthy"
                stat = partial(cluster_stat, self.world, self.world.gateways(here)[0])
                if (healthy := stat(pattern)) != 2 * len(names) or stat("warming_clusters"):
                    raise Missing(f"{here} has {healthy} routes for servers and services")
            for relay in names:
                stat = partial(cluster_stat, self.world, self.world.gateways(relay)[0])
                healthy = stat(r"^cluster\.transit.(server\.)?dc[12]\..*membership_healthy")
                if healthy != 4 or stat("total_listeners_active") < 3 or stat("listeners_warming"):
                    raise Missing(f"{relay} does not forward yet")

        until(check, "the gateways follow the setting")
        for here, there in BOTH_WAYS:
            wait_for_route(self.world, here, there, there)

    def settles_on(self, relay: str) -> None:
        """Waits until all traffic passes the relay, and the gateways' clusters have stopped changing.

        Envoy runs no checks while it builds clusters, which takes seconds when gateways share a core.
        """
        gateways = [
            host for row in self.world.spec.datacenters for host in self.world.gateways(row.name)
        ]
        first_seen: dict[int, float] = {}

        def check() -> None:
            pattern = r"^cluster_manager\.cluster_(added|modified)"
            changes = sum(cluster_stat(self.world, host, pattern) for host in gateways)
            now = time.monotonic()
            if now - first_seen.setdefault(changes, now) < _SETTLED_S:
                raise Missing("clusters have just changed")
            if others := [kind for kind in ALL if not self._is_relayed(relay, kind)]:
                raise Missing(f"{others} take another route")

        until(check, f"all settle on {relay}", 180, interval_s=1.0)

    @contextmanager
    def cut(self, directions: list[tuple[str, str]]) -> Iterator[None]:
        self._fill_pool()
        for direction in directions:
            self.network.cut_link(*direction, on=True)
        try:
            yield
        finally:
            for direction in directions:
                self.network.cut_link(*direction, on=False)

    def detours(self, relay: str, kinds: tuple[str, ...] = ALL, calls_s: float = DETOUR_S) -> None:
        """Measures from now until each kind of traffic works, and checks that it passes the relay."""
        began = time.monotonic()

        def recovery_s(kind: str) -> float:
            until(partial(self.send, kind), f"{kind} takes a detour")
            return time.monotonic() - began

        with ThreadPoolExecutor() as pool:
            times = dict(zip(kinds, pool.map(recovery_s, kinds), strict=True))
        _report(f"detour through {relay}", times, DETOUR_S, calls_s)
        self._fill_pool()  # no dead connection is left in it
        for kind in kinds:
            assert until(partial(self._is_relayed, relay, kind), kind), kind

    def returns(self, relay: str, kinds: tuple[str, ...] = ALL) -> None:
        """Waits until all traffic takes the direct link again."""
        self.avoids(relay, kinds)
        for here, there in BOTH_WAYS:
            wait_for_route(self.world, here, there, there)

    def avoids(self, relay: str, kinds: tuple[str, ...] = ALL) -> None:
        """Measures from now until each kind of traffic avoids the relay."""
        began = time.monotonic()
        times: dict[str, float] = {}

        def check() -> None:
            for kind in kinds:
                if kind not in times and not self._is_relayed(relay, kind):
                    times[kind] = time.monotonic() - began
            if {*kinds} - times.keys() == {"http"}:  # Its connection stays while it is in use.
                time.sleep(REDUNDANT_STALE_S_MAX)
            if len(times) < len(kinds):
                raise Missing(f"only {list(times)} do")

        until(check, f"all avoid {relay}", interval_s=0.5)
        _report("first choice again", times, RETURN_S, RETURN_S)

    @contextmanager
    def open_connection(self) -> Iterator[Callable[[], None]]:
        """Yields a function that makes a further call on one TCP connection."""
        address = ("127.0.0.1", self.web.upstream_ports["tcp"])
        with closing(http.client.HTTPConnection(*address)) as held:
            held.sock = self.network.connect(self.web.host, address, WAIT_TIMEOUT_S)

            def use() -> None:
                held.request("GET", "/")
                assert json.load(held.getresponse())["name"] == "tcp"

            use()
            yield use

    def _fill_pool(self) -> None:
        slow = partial(call, self.web.upstreams["http"], headers={"x-respond-after-ms": "300"})
        with ThreadPoolExecutor(_POOLED) as pool:
            list(pool.map(slow, ["/"] * _POOLED))

    def _is_relayed(self, relay: str, kind: str) -> bool:
        gateway = self.world.gateways(relay)[0]
        pattern = r"^cluster\.transit\..*x_bytes_total"
        before = cluster_stat(self.world, gateway, pattern)
        self.send(kind)
        return cluster_stat(self.world, gateway, pattern) - before >= _PAYLOAD_BYTES

    def send(self, kind: str) -> None:
        """Calls give up after a second. Raises OSError."""
        payload = secrets.token_hex(_PAYLOAD_BYTES // 2)
        client = self.world.api(self.web.host, 1.0)
        if kind == "rpc":
            client.kv_put("key", payload, dc="dc1")
        elif kind == "replication":
            policy = {"Name": payload[:16], "Rules": f"# {payload}\n"}
            created = json.loads(self.mesh.primary.put("/v1/acl/policy", policy))
            until(lambda: client.get(f"/v1/acl/policy/{created['ID']}"), "dc2 has the policy")
        else:
            address = ("127.0.0.1", self.web.upstream_ports[kind])
            call(Api(partial(self.network.connect, self.web.host, address), 1.0), body=payload)


def _report(what: str, times: dict[str, float], servers_s: float, calls_s: float) -> None:
    print(f"[measured] {what}:", ", ".join(f"{kind} {s:.1f} s" for kind, s in times.items()))
    if QUIET_MACHINE:
        for kind, took_s in times.items():
            assert took_s <= (calls_s if kind in CALLS else servers_s), times
