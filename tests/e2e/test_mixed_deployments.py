"""Three datacenters, one run by real Consul and two by us, with either as the primary, ACLs in default deny.
Each test looks at both deployments. A third runs only real Consul, as a baseline: the mixed ones must not log
any errors that it does not log.

PROCONSUL_HEALTHY_S says for how many seconds the logs are compared (120 unless set).
"""

import base64
import contextlib
import json
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any, override

import pytest

from proconsul.dev import proof
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import Host, WorldError, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from proconsul.pki import certs
from proconsul.testing.worlds import Worlds, running_world
from tests.e2e.deployment_checks import (
    CHECKS,
    acls_are_ready,
    active_id,
    everywhere,
    leaf_chains,
    replicated,
)
from tests.e2e.deployments import OURS, SURE_GOSSIP, THEIRS, LogMark, deployment, run_by
from tests.e2e.e2e_support import (
    first_servers,
    gateways_pass,
    leader_of,
    measured,
    nothing_exchanged,
    pairs,
    settles,
    status_shows,
)

KINDS = {"real primary": (THEIRS, OURS, OURS), "our primary": (OURS, THEIRS, OURS)}
HEALTHY_S = float(os.environ.get("PROCONSUL_HEALTHY_S", "120"))
pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(500 + HEALTHY_S),
    pytest.mark.nightly,
    pytest.mark.timed,
]

SUSPECTED_S = 20.0
"""A member that is suspected is still listed as alive, for at most 18 s with the settings below."""
FORGOTTEN_S = 240.0
CONSUL_FORGOT_S = 60.0
FORGETFUL: Mapping[str, object] = {
    # Consul's manual says that eight hours are the least, but its agents take anything. What failed
    # is looked through every 15 s
    "reconnect_timeout_wan": "5s",
    "gossip_wan": {
        "probe_interval": "1s",
        "probe_timeout": "500ms",
        "suspicion_mult": 3,
        **SURE_GOSSIP,
    },
    "gossip_lan": SURE_GOSSIP,
}


@dataclass(frozen=True, slots=True)
class Deployments:
    """The mixed worlds by who is the primary, since when they are whole, and the yardstick."""

    worlds: Mapping[str, World]
    marks: Mapping[str, LogMark]
    since: float
    pure: Pure

    def __iter__(self) -> Iterator[World]:
        return iter(self.worlds.values())


class Pure(threading.Thread):
    """A deployment of only real Consul, which starts slowly. It has its own thread, since the programs of a
    world stop with the thread that started them."""

    def __init__(self, spec: WorldSpec) -> None:
        super().__init__(name="pure deployment", daemon=True)
        self._spec = spec
        self._ready = threading.Event()
        self._done = threading.Event()
        self._world: World | None = None
        self._mark: LogMark | None = None
        self.failure: BaseException | None = None

    @override
    def run(self) -> None:
        try:
            with running_world(self._spec, ready_s=0) as world:
                proof.whole(world)
                acls_are_ready(world)
                self._mark = LogMark.now(world)
                for check in CHECKS:
                    check(world)
                self._world = world
                self._ready.set()
                self._done.wait()
        except BaseException as error:  # noqa: BLE001 - the waiting caller gets it
            self.failure = error
            self._ready.set()

    def complaints(self) -> set[str]:
        """Of its agents, since it was whole, while it was asked for the same as the mixed ones."""
        assert self._ready.wait(180.0)
        if self.failure is not None:
            raise self.failure
        assert self._world is not None
        assert self._mark is not None
        return set(self._mark.complaints(self._world, self._world.hosts))

    def close(self) -> None:
        self._done.set()
        self.join(30.0)


@pytest.fixture(scope="module")
def deployments(worlds: Worlds) -> Iterator[Deployments]:
    with contextlib.ExitStack() as stack:
        pure = Pure(deployment(THEIRS, THEIRS))
        pure.start()
        stack.callback(pure.close)
        found = {
            name: stack.enter_context(worlds(deployment(*software, servers=3, more=FORGETFUL)))
            for name, software in KINDS.items()
        }
        for name, world in found.items():
            measured(f"{name}: whole", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)
        for world in found.values():
            gateways_pass(world)
            acls_are_ready(world)
        # Suspicions from the time without gateways cannot be seen, so they have to run out.
        time.sleep(SUSPECTED_S)
        for world in found.values():
            proof.wan_alive(world, WAIT_TIMEOUT_S)
        marks = {name: LogMark.now(world) for name, world in found.items()}
        yield Deployments(found, marks, time.monotonic(), pure)


# What a healthy federation does


@pytest.fixture(params=KINDS)
def world(deployments: Deployments, request: pytest.FixtureRequest) -> World:
    """Each of the mixed deployments."""
    return deployments.worlds[request.param]


def test_datacenters_and_members_agree(world: World) -> None:
    names = sorted(d.name for d in world.spec.datacenters)

    def agreed(server: Host) -> bool:
        found = world.api(server).get("/v1/catalog/datacenters")
        members = world.api(server).get("/v1/agent/members", wan=1)
        seen = (
            sorted(found),
            found[0],  # the nearest one is its own
            len(members),
            {m["Tags"].get("acls") for m in members},  # nobody is in the mode of old
            {m["Tags"].get("ft_fs") for m in members},
        )
        if seen != (names, server.datacenter.name, len(world.servers()), {"1"}, {"1"}):
            raise Missing(f"{server.name} sees {seen}")
        return True

    for server in world.servers():
        until(lambda server=server: agreed(server), f"{server.name} agrees", WAIT_TIMEOUT_S)


def test_service_and_federation_status(world: World) -> None:
    proof.service(world, WAIT_TIMEOUT_S)
    for server in run_by(world, OURS):
        if server.is_server:
            status_shows(world, server, 0)


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_the_checks_common_to_all_deployments_pass(
    world: World, check: Callable[[World], None]
) -> None:
    check(world)


# Rotations, with nothing refused on the way


@contextlib.contextmanager
def _nothing_refused(world: World) -> Iterator[None]:
    """Writes and reads from everywhere to everywhere go on meanwhile, and no log complains."""
    mark = LogMark.now(world)
    stopped = threading.Event()
    failures: list[str] = []
    done = 0

    def work() -> None:
        nonlocal done
        for number in range(1 << 30):
            for here, there in pairs(world):
                try:
                    value = f"{number}"
                    dc = there.datacenter.name
                    world.api(here).kv_put(f"rotation/{here.label}", value, dc=dc)
                    assert world.api(there).kv_get(f"rotation/{here.label}") == value
                except (OSError, AssertionError) as error:
                    failures.append(f"{here.label} to {there.label}: {error!r}")
                done += 1
                if stopped.wait(0.02):
                    return

    thread = threading.Thread(target=work, name="rotation", daemon=True)
    thread.start()
    try:
        yield
        before = done

        def work_goes_on() -> None:
            assert done > before + 10

        settles(work_goes_on)
    finally:
        stopped.set()
        thread.join()
    assert failures == []
    assert not mark.complaints(world, world.hosts)


def test_gossip_key_is_rotated(world: World) -> None:
    new = base64.b64encode(os.urandom(32)).decode()
    old = world.pki.gossip_key
    steps = (("POST", new), ("PUT", new), ("DELETE", old))
    with _nothing_refused(world):
        for step, (method, key) in enumerate(steps):
            # Each by another datacenter, ours or theirs
            api = world.api(first_servers(world)[step], 30.0)
            body = json.dumps({"Key": key}).encode()
            status, _, response = api.request(method, "/v1/operator/keyring", body)
            assert status == 200, response
        keys = {
            (row["Datacenter"], row["WAN"], key, count == row["NumNodes"])
            for server in first_servers(world)
            for row in world.api(server, 30.0).get("/v1/operator/keyring")
            for key, count in row["Keys"].items()
        }
        assert keys == {
            (d.name, wan, new, True) for d in world.spec.datacenters for wan in (False, True)
        }
        time.sleep(3.0)  # gossip goes on
        proof.wan_alive(world, WAIT_TIMEOUT_S)


def test_root_of_the_ca_is_rotated(world: World) -> None:
    primary = world.api(first_servers(world)[0], 30.0)
    before = active_id(primary)
    config = primary.get("/v1/connect/ca/configuration")
    ca = certs.create_ca()
    config["Config"] |= {"PrivateKey": ca.key.decode(), "RootCert": ""}
    with _nothing_refused(world):
        primary.put("/v1/connect/ca/configuration", config)
        after = active_id(primary)
        assert after != before
        everywhere(world, active_id, after, "the new root")
        for server in first_servers(world):
            roots = world.api(server).get("/v1/connect/ca/roots")["Roots"]
            assert before in {root["ID"] for root in roots}, "leaves of the old one still hold"
            until(partial(leaf_chains, world, server, "new"), "a leaf of the new", WAIT_TIMEOUT_S)


# The logs


def test_logs_complain_of_nothing_that_consul_alone_does_not(deployments: Deployments) -> None:
    time.sleep(max(0.0, deployments.since + HEALTHY_S - time.monotonic()))
    known = deployments.pure.complaints()
    for name, world in deployments.worlds.items():
        found = deployments.marks[name].complaints(world, world.hosts)
        more = {line: count for line, count in found.items() if line not in known}
        print(f"[measured] {name}: {sum(found.values())} complaints, {more} not of Consul's own")
        assert not more, f"{name}: {json.dumps(more, indent=1)}"


# Floods


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/v1/internal/federation-status?", 200),
        ("/v1/snapshot?token=anonymous&", 403),
    ],
    ids=["status", "snapshot"],
)
def test_requests_that_need_connections_of_their_own_do_not_use_up_those_of_a_gateway(
    world: World, path: str, status: int
) -> None:
    """A server accepts 100 connections from an address, and all other datacenters share a gateway's."""
    ours, theirs = (
        next(host for host in run_by(world, software) if host.is_server)
        for software in (OURS, THEIRS)
    )
    mark = LogMark.now(world)
    target = f"{path}dc={theirs.datacenter.name}"

    def send(_: int) -> int:
        return world.api(ours, WAIT_TIMEOUT_S).request("GET", target)[0]

    with ThreadPoolExecutor(150) as pool:
        # Some may get 500. Consul closes a connection immediately when it refuses, which can destroy the
        # refusal.
        assert min(pool.map(send, range(150))) == status
    assert not [line for line in mark.complaints(world, world.hosts) if "max_conns" in line]


# Losses


@pytest.mark.parametrize("role", ["server", "gateway"])
@pytest.mark.parametrize("software", [OURS, THEIRS], ids=["ours", "theirs"])
def test_killed_and_restarted(deployments: Deployments, software: Any, role: str) -> None:
    killed = []
    for world in deployments:
        hosts = world.servers() if role == "server" else world.gateways()
        host = next(h for h in hosts if h.software is software)
        world.kill_host(host)
        killed.append((world, host))
    time.sleep(3.0)
    for world, host in killed:
        world.start_host(host)
    for world in deployments:
        measured("whole again", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)


def test_leader_of_three_killed(deployments: Deployments) -> None:
    """What remains goes on for the other datacenters, too."""
    killed = []
    for world in deployments:
        leader = leader_of(world, "dc2")
        world.kill_host(leader)
        killed.append((world, leader))
    for world, leader in killed:
        other = world.servers("dc3")[0]
        key = f"without/{leader.label}"
        write = partial(world.api(other).kv_put, key, "x", dc="dc2")
        measured(f"{leader.label} is succeeded", write, WAIT_TIMEOUT_S)
        world.start_host(leader)
    for world in deployments:
        measured("whole again", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)


def test_envoy_killed_and_restarted(deployments: Deployments) -> None:
    for world in deployments:
        for gateway in world.gateways():
            world.envoy(gateway).kill()
    for world in deployments:
        for gateway in world.gateways():
            world.envoy(gateway).start()
    for world in deployments:
        measured("whole again", partial(proof.whole, world, WAIT_TIMEOUT_S), WAIT_TIMEOUT_S)


def test_partition_beyond_the_time_to_forget(deployments: Deployments) -> None:
    for world in deployments:
        _partition(world, on=True)
    try:
        for world in deployments:
            measured("our servers forgot", partial(_forgotten, world, OURS), FORGOTTEN_S)
            for server in first_servers(world):
                if not server.is_primary:
                    reported = f"{server.label} tells that it cannot replicate"
                    measured(reported, partial(_replication_fails, world, server), FORGOTTEN_S)
        for world in deployments:
            # Consul suspects nobody if its ping fails in the TLS handshake (`failedRemote` in memberlist).
            # Without an open connection, it may therefore never forget a member. Both states must heal.
            with contextlib.suppress(WorldError):
                measured("Consul forgot", partial(_forgotten, world, THEIRS), CONSUL_FORGOT_S)
    finally:
        for world in deployments:
            _partition(world, on=False)
    for world in deployments:
        measured("healed", partial(proof.whole, world, FORGOTTEN_S), FORGOTTEN_S)
        for server in first_servers(world):
            until(partial(replicated, world, server), f"{server.label} replicates", WAIT_TIMEOUT_S)


def _replication_fails(world: World, server: Host) -> None:
    status = world.api(server).get("/v1/acl/replication")
    assert status["Enabled"]
    if status["LastError"] <= status["LastSuccess"]:
        raise Missing(f"{status}")


def _partition(world: World, *, on: bool) -> None:
    """Nothing crosses the WAN."""
    assert isinstance(world.network, NetnsNetwork)
    world.network.cut_wan(on=on)


def _forgotten(world: World, software: Any) -> None:
    for server in (host for host in run_by(world, software) if host.is_server):
        others = [
            name
            for name in proof.wan_members(world, server)
            if name.rpartition(".")[2] != server.datacenter.name
        ]
        if others:
            raise Missing(f"{server.label} knows {sorted(others)}")


def test_servers_exchanged_nothing_directly(deployments: Deployments) -> None:
    for world in deployments:
        nothing_exchanged(world)
