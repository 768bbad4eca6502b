"""The commands and steps of docs/how-to/migrating.md for a whole datacenter of a world."""

import signal
import subprocess
from functools import partial
from pathlib import Path

from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import Host, Software
from proconsul.dev.waiting import WAIT_TIMEOUT_S, until
from proconsul.dev.world import World
from tests.e2e.deployments import OURS
from tests.e2e.e2e_support import settles
from tests.e2e.migration_steps import STEP_S, move_log_aside, settled


def run(world: World, host: Host, software: Software, *arguments: str) -> str:
    """Runs a command on the host with the management token, and returns its output if it succeeds."""
    assert world.spec.acl is not None
    argv = world.network.command(host, [*world.programs.command(software), *arguments])
    token = ["env", f"CONSUL_HTTP_TOKEN={world.spec.acl.master}"]
    done = subprocess.run(
        [*token, *argv], capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check(world: World, host: Host, *flags: str) -> None:
    """Waits until `migrate check` says `safe` with the host's configuration."""
    config = f"-config-file={world.directory / host.label / 'agent.json'}"
    settles(lambda: run(world, host, OURS, "migrate", "check", config, *flags))


def hosts_of(world: World, datacenter: str) -> list[Host]:
    """Returns the servers, the clients, and then the hosts of the gateways."""
    return [*world.servers(datacenter), *world.clients(datacenter), *world.gateways(datacenter)]


def save(world: World, datacenter: str, consul_version: str) -> Path:
    """Saves a snapshot with the program that the datacenter runs, for this version of Consul."""
    server = world.servers(datacenter)[0]
    path = world.directory / f"{datacenter}.snap"
    flags = ["-for-consul", consul_version] if server.software is OURS else []
    settles(lambda: run(world, server, server.software, "snapshot", "save", *flags, str(path)))
    return path


def migrate_by_snapshot(
    world: World, datacenter: str, software: Software, consul_version: str
) -> None:
    """Follows "Migrate by snapshot" up to step 5, in either direction."""
    assert isinstance(world.network, NetnsNetwork)
    hosts = hosts_of(world, datacenter)
    servers = world.servers(datacenter)
    for host in hosts if software is OURS else ():
        check(world, host, "-agent-only")
    snapshot = save(world, datacenter, consul_version)
    for server in servers if software is OURS else ():
        check(world, server, f"-snapshot={snapshot}", "-agents-checked")

    if is_primary := servers[0].is_primary:
        world.network.cut_wan(on=True)
    for host in hosts:
        world.agent(host).signal(signal.SIGTERM)
        assert world.agent(host).wait(STEP_S), f"{host.name} does not end"
    for server in servers:
        move_log_aside(world, server, "serf/local.snapshot")
        world.become(server, software)
        world.start_agent(server)
    until(lambda: world.api(servers[0]).get("/v1/acl/token/self"), "the token works", STEP_S)
    run(world, servers[0], software, "snapshot", "restore", str(snapshot))
    if is_primary:
        world.network.cut_wan(on=False)
    for client in hosts[len(servers) :]:
        world.become(client, software)
        world.start_agent(client)
    until(partial(settled, world, servers[0]), f"{datacenter} is healthy", STEP_S, 0.25)
