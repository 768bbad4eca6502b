"""Continuous calls between two peered clusters, and the events that a peering must survive."""

import itertools
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from proconsul.dev.mesh import Instance, call
from proconsul.dev.spec import GATEWAY_SERVICE, Host, Software
from proconsul.dev.waiting import equals, until
from proconsul.dev.world import World
from proconsul.pki import certs
from proconsul.pki.certificates import authorities_of, facts_of
from proconsul.util.address import host_port
from tests.e2e.e2e_support import leader_of, settles
from tests.e2e.peered_clusters import DATACENTER, PeeringSide, PeeringSides

CALL_INTERVAL_S = 0.1
_ALL_BUT_ADMIN = [
    {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
]


class Calls:
    """On each side, `web` calls the peer's `db` by TCP, and its `api` by HTTP except for /admin."""

    def __init__(self, pair: PeeringSides) -> None:
        self.pair = pair
        self.callers: dict[PeeringSide, Instance] = {}
        self.instances: dict[PeeringSide, list[Instance]] = {}
        for side in (pair.east, pair.west):
            side.configure("service-defaults", "api", Protocol="http")
            side.allow("api", "web", Permissions=_ALL_BUT_ADMIN)
            side.allow("db", "web")
            side.export("api", "db")
            web = side.service(side.home, "web", side.upstream("api"), side.upstream("db"))
            called = [
                side.service(side.home, name, instance=f"{name}-for-{side.peer}")
                for name in ("api", "db")
            ]
            self.callers[side] = web
            self.instances[side] = [web, *called]
        self.work()

    def work(self) -> None:
        """Waits until the stream carries changes, and all calls succeed."""
        self.pair.changes_flow()
        for (here, there), name in itertools.product(self.pair.directions, ("api", "db")):
            self.callers[here].reaches(name, f"{name}-for-{there.peer}")

    @contextmanager
    def during(self, event: str, *, may_fail: bool = False) -> Iterator[None]:
        """Calls on new connections in the block, and until everything works after it.

        No denied call may pass. Without `may_fail`, no other call may fail.
        """
        stop = threading.Event()
        counter = itertools.count()
        failed: list[str] = []

        def keep_calling(here: PeeringSide, there: PeeringSide) -> None:
            web = self.callers[here]
            for name in itertools.cycle(("api", "db")):
                if stop.wait(CALL_INTERVAL_S):
                    return
                next(counter)
                try:
                    assert web.call(name) == f"{name}-for-{there.peer}"
                except OSError as error:
                    failed.append(f"{time.strftime('%T')} {name} in {here.peer}: {error!r}")
                assert not _passes(web, "/admin")

        with ThreadPoolExecutor(2) as pool:
            callers = [pool.submit(keep_calling, *sides) for sides in self.pair.directions]
            try:
                yield
                ended = time.monotonic()
                self.work()
                print(f"[measured] {event}: all works {time.monotonic() - ended:.1f} s later")
                time.sleep(2)  # Envoys may follow later, and the final state gets calls too
            finally:
                stop.set()
                print(f"[measured] {event}: {len(failed)} of {next(counter)} calls failed")
        for caller in callers:
            caller.result()
        assert may_fail or not failed, "\n".join(failed)


def _passes(web: Instance, path: str) -> bool:
    try:
        call(web.upstreams["api"], path)
    except OSError:
        return False
    return True


@contextmanager
def dead_leader(side: PeeringSide) -> Iterator[None]:
    """Kills the leader, and starts it again after the block."""
    leader = leader_of(side.world, DATACENTER)
    side.world.agent(leader).kill()
    yield
    side.world.start_agent(leader)
    until(
        lambda: side.primary.get("/v1/operator/autopilot/health")["FailureTolerance"],
        accept=equals(1),
    )


def active_root(side: PeeringSide) -> str:
    roots = until(partial(side.primary.get, "/v1/connect/ca/roots"))["Roots"]
    return str(next(root["RootCert"] for root in roots if root["Active"]))


def rotate_ca(side: PeeringSide) -> None:
    """Gives the mesh's CA a new key."""
    config = side.primary.get("/v1/connect/ca/configuration")
    config["Config"] |= {"PrivateKey": certs.create_ca().key.decode(), "RootCert": ""}
    side.primary.put("/v1/connect/ca/configuration", config)


def new_root_is_used(side: PeeringSide, other: PeeringSide, old_root: str) -> None:
    """Waits until the peer has the side's new root, and the side's services have certificates under it."""

    def all_follow() -> None:
        root = active_root(side)
        assert root != old_root
        assert root.strip() in map(str.strip, other.peering()["PeerCAPems"])
        for name in ("web", "api", "db"):
            chain = side.primary.get(f"/v1/agent/connect/ca/leaf/{name}")["CertPEM"]
            assert facts_of(root).subject_key_id in authorities_of(chain), name

    settles(all_follow)


def replace_gateway(side: PeeringSide, other: PeeringSide) -> None:
    """Starts a gateway with new addresses, and retires the old one once nobody sends calls to it."""
    world = side.world
    (old,) = world.gateways(DATACENTER)
    new = world.add_gateway(DATACENTER)

    gateway = other.world.envoy_admin(other.world.gateways(DATACENTER)[0])

    def peer_calls() -> set[str]:
        clusters = gateway.get("/clusters", format="json")["cluster_statuses"]
        return {
            host["address"]["socket_address"]["address"]
            for cluster in clusters
            if cluster["name"].startswith(("db.", "api.")) and ".external." in cluster["name"]
            for host in cluster.get("host_statuses", ())
            if host["health_status"].get("eds_health_status") != "UNHEALTHY"
        }

    until(peer_calls, accept=equals({old.wan, new.wan}))
    until(lambda: len(other.imported("db", "connect")), accept=equals(2))
    world.api(old).put("/v1/agent/service/maintenance/mesh-gateway", enable="true")
    until(peer_calls, accept=equals({new.wan}))
    if old.software is Software.PROCONSUL:
        _drain(world, old)
    else:
        time.sleep(3)  # calls in flight end, and the side's sidecars get their endpoints too
    world.api(old, 60).put("/v1/agent/leave")
    world.retire(old)


def _drain(world: World, gateway: Host) -> None:
    """Waits for the last call. Consul's callers keep using an open connection despite maintenance."""
    admin = host_port(world.network.ports(gateway).envoy_admin)
    flags = ("-timeout=2m", f"-admin-addr={admin}", f"-token={world.spec.acl.gateway}")
    argv = [*world.programs.proconsul(), "services", "drain", *flags, GATEWAY_SERVICE]
    subprocess.run(world.network.command(gateway, argv), check=True, timeout=180)
