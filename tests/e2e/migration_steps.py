"""The procedure of docs/how-to/migrating.md for one agent of a world."""

import signal
import tempfile
import time
from pathlib import Path

from proconsul.dev.spec import Host, Software
from proconsul.dev.waiting import Missing, until
from proconsul.dev.world import World

STEP_S = 300.0
"""Gossip that was lost is made up for once a minute, when members exchange all they know."""


def replace(world: World, host: Host, software: Software) -> None:
    """Replaces the host's agent, and waits until its datacenter is healthy. Envoys keep running.

    The only server of a datacenter is replaced by one on a new host.
    """
    begun = time.monotonic()
    successor = host
    if world.servers(host.datacenter.name) == [host]:
        successor = world.add_server(host.datacenter.name, start=False)
        _start(world, successor, software)
        stop(world, host)
        world.retire(host)
        until(lambda: settled(world, successor), f"{successor.name} leads", STEP_S, 0.25)
    else:
        stop(world, host)
        if host.is_server and software is not Software.PROCONSUL:
            move_log_aside(world, host)
        _start(world, host, software)
    print(
        f"[measured] {host.name} to {software.value}: {time.monotonic() - begun:.1f} s", flush=True
    )


def stop(world: World, host: Host) -> None:
    """A server leaves the quorum. A client is only stopped, so that its services stay registered."""
    agent = world.agent(host)
    if host.is_server:
        world.api(host, STEP_S).put("/v1/agent/leave")
    else:
        agent.signal(signal.SIGTERM)
    assert agent.wait(STEP_S), f"{host.name} does not end:\n{agent.tail()}"


def move_log_aside(world: World, server: Host, *more: str) -> None:
    """Moves either program's Raft log, and further files, out of a stopped server's data directory."""
    directory = world.directory / server.label
    aside = Path(tempfile.mkdtemp(prefix="aside-", dir=directory))
    for name in ("raft", "raft-proconsul", "server_metadata.json", *more):
        if (path := directory / "data" / name).exists():
            path.rename(aside / path.name)


def _start(world: World, host: Host, software: Software) -> None:
    world.become(host, software)
    world.start_agent(host)
    until(lambda: settled(world, host), f"{host.name} runs {software.value}", STEP_S, 0.25)


def settled(world: World, host: Host) -> None:
    """Raises Missing unless all agents of the host's datacenter are alive, and all its servers vote."""
    if not world.agent(host).running:
        raise AssertionError(f"{host.name} has ended:\n{world.agent(host).tail()}")
    peers = [peer for peer in world.hosts if peer.datacenter is host.datacenter]
    names = {peer.name for peer in peers}
    for peer in peers:
        api = world.api(peer, 2.0)
        alive = {m["Name"] for m in api.get("/v1/agent/members") if m["Status"] == 1}
        if alive != names:
            raise Missing(f"{peer.name} has alive {sorted(alive)}")
        if not api.get("/v1/status/leader"):
            raise Missing(f"{peer.name} knows no leader")
    raft = world.api(host).get("/v1/operator/raft/configuration")["Servers"]
    voters = {server["Node"] for server in raft if server["Voter"]}
    if voters != {server.name for server in peers if server.is_server}:
        raise Missing(f"voters are {sorted(voters)}")
    passing = world.api(host).get("/v1/health/state/passing")
    serf = {check["Node"] for check in passing if check["CheckID"] == "serfHealth"}
    if serf != names:
        raise Missing(f"healthy are {sorted(serf)}")
