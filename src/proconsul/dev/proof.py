"""Checks of a federation, step by step. Each step waits, and returns a description of what it saw."""

import itertools
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from proconsul.client import calls
from proconsul.client.models import ServiceCheckDefinition, ServiceEntry
from proconsul.dev.spec import Host, WorldError
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World

ALIVE = 1
"""The status of a healthy member of a gossip pool."""
_STATUS = ("none", "alive", "leaving", "left", "failed")


@dataclass(frozen=True, slots=True)
class ProofStep:
    """One step. `run(timeout_s)` returns what it saw, or raises WorldError with what is missing."""

    title: str
    run: Callable[[float], str]


def steps(world: World) -> Iterator[ProofStep]:
    """Yields all steps. Each depends on the ones before it."""
    yield ProofStep("every datacenter has a leader", lambda limit: leaders(world, limit))
    if len(world.spec.datacenters) > 1:
        yield ProofStep(
            "servers see each other alive in the WAN pool", lambda limit: wan_alive(world, limit)
        )
        yield ProofStep(
            "federation states of all datacenters are in each",
            lambda limit: federation_states(world, limit),
        )
    yield ProofStep(
        "a KV write in each datacenter is read from every other", lambda limit: kv(world, limit)
    )
    yield ProofStep(
        "a service registered in one datacenter is found from the others",
        lambda limit: service(world, limit),
    )
    yield ProofStep(
        "servers of different datacenters exchanged nothing directly", lambda _: isolated(world)
    )


def whole(world: World, timeout_s: float = WAIT_TIMEOUT_S) -> None:
    """Checks that the federation works in every direction. Raises WorldError."""
    for prove in (leaders, wan_alive, federation_states, kv):
        prove(world, timeout_s)


def ready(world: World, timeout_s: float) -> str:
    """Waits until every agent answers for every datacenter. It writes nothing."""

    def check() -> str:
        for host in world.hosts:
            if not world.agent(host).running:
                raise WorldError(f"the agent of {host.name} has ended:\n{world.agent(host).tail()}")
            for datacenter in world.spec.datacenters:
                if not world.api(host, 2.0).execute(calls.catalog.nodes(dc=datacenter.name)):
                    raise Missing(f"{host.label} sees no node in {datacenter.name}")
        return f"{len(world.hosts)} agents"

    return until(check, "all agents answer for all datacenters", timeout_s)


def leaders(world: World, timeout_s: float) -> str:
    def check() -> str:
        seen = []
        for server in _first_servers(world):
            if not world.agent(server).running:  # waiting is useless then
                raise WorldError(f"the agent of {server.name} has ended")
            leader = world.api(server).execute(calls.status.leader())
            if not leader:
                raise Missing(f"{server.name} knows no leader")
            seen.append(f"{server.datacenter.name} {leader}")
        return ", ".join(seen)

    return until(check, "leaders", timeout_s)


def wan_alive(world: World, timeout_s: float) -> str:
    """Checks that every server's WAN pool consists of all servers, and that they are alive."""
    wanted = {f"{s.name}.{s.datacenter.name}" for s in world.servers()}

    def check() -> str:
        for server in world.servers():
            members = wan_members(world, server)
            wrong = sorted(
                f"{name} {_STATUS[members[name]] if name in members else 'unknown'}"
                for name in wanted
                if members.get(name) != ALIVE
            )
            if wrong:
                raise Missing(f"at {server.label}: {', '.join(wrong)}")
        return ", ".join(sorted(wanted))

    return until(check, "servers alive in the WAN pools", timeout_s)


def wan_members(world: World, server: Host) -> dict[str, int]:
    """Returns the status of the WAN members by name. Raises OSError."""
    members = world.api(server).execute(calls.agent.members(wan=True))
    return {member.name: member.status for member in members}


def federation_states(world: World, timeout_s: float) -> str:
    """Checks that every server knows the gateways of every datacenter."""
    wanted = {d.name: sorted(g.wan for g in world.gateways(d.name)) for d in world.spec.datacenters}

    def check() -> str:
        for server in world.servers():
            states = world.api(server).execute(calls.federation.states())
            found = {
                state.datacenter: sorted(map(_wan_address, state.mesh_gateways)) for state in states
            }
            for name, gateways in wanted.items():
                if found.get(name) != gateways:
                    raise Missing(
                        f"at {server.label}: {name} has {found.get(name, 'no federation state')},"
                        f" not {gateways}"
                    )
        return ", ".join(f"{name}: {' '.join(gateways)}" for name, gateways in wanted.items())

    return until(check, "federation states", timeout_s)


def kv(world: World, timeout_s: float) -> str:
    """Checks that a key of each datacenter can be read through every other one."""
    value = uuid.uuid4().hex[:12]
    servers = _first_servers(world)
    done = []
    for there, here in (
        itertools.permutations(servers, 2) if len(servers) > 1 else [(servers[0],) * 2]
    ):
        name = there.datacenter.name
        key = f"proof/{name}"

        def check(there: Host = there, here: Host = here, key: str = key) -> None:
            name = there.datacenter.name
            world.api(there).kv_put(key, value)
            if world.api(here).kv_get(key, dc=name) != value:
                raise Missing(f"{here.label} reads another value of {key} in {name}")

        until(check, f"{key} written in {name}, read from {here.datacenter.name}", timeout_s)
        done.append(f"{name} -> {here.datacenter.name}")
    return ", ".join(done)


def service(world: World, timeout_s: float) -> str:
    """Checks that every other datacenter finds a passing service of the primary."""
    owner = (world.gateways(world.spec.primary.name) or world.servers(world.spec.primary.name))[0]
    passing = ServiceCheckDefinition(ttl="24h", status="passing")
    register = calls.agent.register_service("demo-web", port=8080, tags=["demo"], check=passing)
    until(
        lambda: world.api(owner).execute(register),
        f"demo-web registered at {owner.name}",
        timeout_s,
    )
    name = owner.datacenter.name
    for server in _first_servers(world):

        def check(server: Host = server) -> None:
            found = world.api(server).execute(
                calls.health.service("demo-web", dc=name, passing=True)
            )
            nodes = [entry.node.node for entry in found]
            if nodes != [owner.name]:
                raise Missing(f"{server.label} finds it on {nodes or 'no node'}")

        until(check, f"demo-web of {name} found from {server.datacenter.name}", timeout_s)
    return f"demo-web on {owner.name} of {name}, found by {len(_first_servers(world))} servers"


def isolated(world: World) -> str:
    """Checks that servers of different datacenters had no direct connections. Raises WorldError."""
    evidence = world.network.evidence()
    text = "\n".join(evidence.lines)
    if not evidence.isolated:
        raise WorldError(f"not isolated:\n{text}")
    return text


def _wan_address(gateway: ServiceEntry) -> str:
    """Returns the WAN address of a gateway, or "" if it has none yet."""
    wan = gateway.service.tagged_addresses.get("wan")
    return wan.address if wan else ""


def _first_servers(world: World) -> list[Host]:
    return [world.servers(d.name)[0] for d in world.spec.datacenters]
