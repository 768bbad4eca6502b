"""Two federated datacenters of a current Consul become proconsul one agent at a time, and go back.

Applications write, watch and call through the mesh all the time. A request may fail while an agent on its
route is away, but no response may be wrong, and after each step every kind of request must succeed again.
The secondary goes first in both directions, so that each program is the other's primary once.
"""

import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import Software
from proconsul.dev.waiting import WAIT_TIMEOUT_S, until
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.current import guide_steps
from tests.current.meshed_federation import MeshedFederation, federation_spec
from tests.current.stored_rows import assert_same_fields, stored_fields
from tests.e2e.deployment_checks import acl_replication_tells_the_truth, leaf_chains
from tests.e2e.deployments import CURRENT, OURS
from tests.e2e.e2e_support import first_servers, leader_of, nothing_exchanged, status_shows
from tests.e2e.migration_load import Applications, Seen
from tests.e2e.migration_steps import replace

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(1800),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

KINDS = ("write", "read", "look up", "wait", "resolve", "watch", "allowed call", "denied call")


def test_a_used_federation_becomes_ours_and_goes_back(worlds: Worlds) -> None:
    with worlds(federation_spec(CURRENT, CURRENT, primary_servers=3)) as world:
        federation = MeshedFederation(world, uses_later_features=True)
        federation.load.start()
        try:
            federation.check_progress()
            before = _lasting_state(world)
            fields = stored_fields(world, federation.version)
            for software in (OURS, CURRENT):
                for datacenter in ("dc2", "dc1"):
                    _migrate(federation, datacenter, software)
                assert_same_fields(fields, stored_fields(world, federation.version))
        finally:
            federation.load.close()
            _print_counts(federation.load)
        assert _wrong(federation.load) == []
        for host in world.hosts:
            until(partial(federation.load.check_nothing_lost, host), f"{host.name} answers")
        assert _lasting_state(world) == before
        nothing_exchanged(world)


def _migrate(federation: MeshedFederation, datacenter: str, software: Software) -> None:
    """Follows docs/how-to/migrating.md for one datacenter."""
    world = federation.world
    if software is OURS:
        last, *others = guide_steps.hosts_of(world, datacenter)
        for host in others:
            guide_steps.check(world, host, "-agent-only")
        guide_steps.check(world, last, "-agents-checked")
    leader = leader_of(world, datacenter)
    followers = [server for server in world.servers(datacenter) if server is not leader]
    for host in [*followers, leader, *world.clients(datacenter), *world.gateways(datacenter)]:
        with _step(federation):
            replace(world, host, software)
    # The Envoys have outlived their agents, and must now follow the new ones.
    federation.check_envoys_follow(datacenter)
    federation.check_intentions_change()
    federation.check_progress()
    with _step(federation):
        print(f"[measured] all Envoys of {datacenter} restart")
        federation.restart_envoys(datacenter)
    proof.whole(world)
    if federation.later:
        federation.later.check_writes()
    acl_replication_tells_the_truth(world)
    for client in world.clients():
        until(partial(leaf_chains, world, client, f"{software.value}-{datacenter}"), "a new leaf")
    for server in first_servers(world):
        if server.software is OURS:
            status_shows(world, server, 0)


@contextmanager
def _step(federation: MeshedFederation) -> Iterator[None]:
    """Waits after the block until everything works again, and prints what failed meanwhile."""
    before = _failures(federation.load)
    yield
    begun = time.monotonic()
    proof.wan_alive(federation.world, WAIT_TIMEOUT_S)
    federation.check_progress()
    if federation.later:
        federation.later.check()
    failed = dict(_failures(federation.load) - before)
    print(f"[measured]   all works {time.monotonic() - begun:.1f} s later; failed: {failed}")


def _wrong(load: Applications) -> list[str]:
    """Includes empty results by HTTP and DNS, since the service stays registered and healthy all the time."""
    errors = [message for seen in load.seen.values() for message in seen.errors.elements()]
    return load.wrong + [
        text for text in errors if re.search(r"no instance|NXDOMAIN|NOERROR", text)
    ]


def _failures(load: Applications) -> Counter[str]:
    return Counter({kind: sum(seen.errors.total() for seen in _of(load, kind)) for kind in KINDS})


def _of(load: Applications, kind: str) -> list[Seen]:
    return [seen for name, seen in load.seen.items() if f" {kind}" in name]


def _lasting_state(world: World) -> dict[str, Any]:
    """Returns what the load does not change, so that it must be the same after the way back."""
    state = {}
    for client in world.clients():
        api = world.api(client)
        name = client.datacenter.name
        for path in (
            "acl/tokens",
            "acl/policies",
            "config/service-defaults",
            "config/service-intentions",
        ):
            # A new leader of Consul in a secondary may write equal rows again.
            ignored: dict[str, int] = {} if client.is_primary else {"ModifyIndex": 0}
            ignored["TemplatedPolicies"] = (
                0  # They gain empty variables. `stored_fields` compares them.
            )
            state[f"{name} {path}"] = [row | ignored for row in api.get(f"/v1/{path}")]
        roots = api.get("/v1/connect/ca/roots")
        state[f"{name} root"] = roots["TrustDomain"], roots["ActiveRootID"]
        node = api.get(f"/v1/catalog/node/{client.name}")
        state[f"{name} node ID"] = node["Node"]["ID"]
        for service in node["Services"].values():
            state[f"{name} {service['ID']} addresses"] = service.get("TaggedAddresses")
    return state


def _print_counts(load: Applications) -> None:
    print(f"\n{'request':<14}{'succeeded':>10}{'failed':>8}{'longest gap':>13}")
    errors: Counter[str] = Counter()
    for kind in KINDS:
        rows = _of(load, kind)
        failed = sum((seen.errors for seen in rows), Counter[str]())
        errors += failed
        # A watcher waits for the next step of the test.
        gap = "" if kind == "watch" else f"{max(seen.gap_s_max for seen in rows):.1f} s"
        print(f"{kind:<14}{sum(seen.answered for seen in rows):>10}{failed.total():>8}{gap:>13}")
    print(f"wrong reads, false empty lists and denied calls that passed: {len(_wrong(load))}")
    for message, count in errors.most_common():
        print(f"{count:>6}  {message[:200]}")
