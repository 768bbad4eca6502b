"""The demonstration of `proconsul dev`: it starts a world, checks it step by step, and removes it."""

import contextlib
import shlex
import subprocess
import textwrap
import time
from collections.abc import Callable, Iterator

from proconsul.dev import netns
from proconsul.dev.detour_proof import CUT, detour_steps
from proconsul.dev.load import SteadyCalls, steady_load
from proconsul.dev.mesh import Mesh
from proconsul.dev.mesh_proof import mesh_steps
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.proof import ProofStep, isolated, steps
from proconsul.dev.spec import Host, WorldError
from proconsul.dev.world import World

STEP_TIMEOUT_S = 60.0
CALLS_PER_SECOND = 5


class Demo:
    """One demonstration in a world that has not been started. It passes its progress to `report`."""

    def __init__(self, world: World, report: Callable[[str], None]) -> None:
        self._world = world
        self._mesh = Mesh(world)
        self._report = report
        self._began = time.monotonic()
        self._step_began = self._began

    def prove(self) -> bool:
        """Starts the world and runs all checks. If one fails, it reports the logs and returns False."""
        world = self._world
        self._report(f"files and logs: {world.directory}")
        self._report(_layout(world))
        try:
            world.build()
            self._done("hosts, routers, certificates and gossip key are there")
            for host in world.hosts:
                world.start_agent(host)
            self._done(f"{len(world.hosts)} agents started")
            for host in world.gateways():
                world.start_envoy(host)
            self._done(f"{len(world.gateways())} Envoys started")
            for step in _all_steps(self._mesh):
                seen = step.run(STEP_TIMEOUT_S)
                self._done(step.title)
                self._report(textwrap.indent(seen, " " * 14))
            isolated(world)  # It must also have held during the calls.
        except (WorldError, OSError) as error:
            self._report_failure(world, error)
            return False
        self._report(f"\nProved, after {time.monotonic() - self._began:.1f} s.")
        return True

    def keep_running(self, command: str) -> None:
        """Suggests what to try with `command`, and keeps the services calling until it is interrupted."""
        with steady_load(_revive_services(self._mesh)):
            self._report(_suggestions(self._mesh, command))
            self._report_exits()

    def _report_exits(self) -> None:
        world = self._world
        gone = {process.name for process in world.processes() if not process.running}
        while True:
            time.sleep(0.5)
            for process in world.processes():
                if not process.running and process.name not in gone:
                    gone.add(process.name)
                    self._report(f"{process.name} has ended; its log: {process.log}")

    def stop(self) -> None:
        """Removes the world. Raises `WorldError` if a process or a namespace is left."""
        world = self._world
        with contextlib.suppress(KeyboardInterrupt):
            self._report("ending the world ...")
        processes = world.processes()
        world.stop()
        if left := [process.name for process in processes if process.running] + netns.own():
            raise WorldError(f"could not remove {', '.join(left)}: the next run tries again")
        where = f"; files are kept in {world.directory}" if world.keeps_files else ""
        self._report(f"ended: no process, no namespace is left{where}")

    def _report_failure(self, world: World, error: Exception) -> None:
        self._report(f"\nNOT PROVED, after {time.monotonic() - self._began:.1f} s: {error}")
        with contextlib.suppress(OSError, WorldError, AttributeError):
            self._report("\n" + "\n".join(world.network.evidence().lines))
        for process in world.processes():
            state = "" if process.running else " (has ended)"
            self._report(f"\n--- {process.name}{state}, the end of {process.log}")
            self._report(textwrap.indent(process.tail(), "    "))
        for server in world.servers():
            self._report(f"\n--- federation status at {server.name}")
            self._report(textwrap.indent(_federation_status(world, server), "    "))

    def _done(self, title: str) -> None:
        now = time.monotonic()
        self._report(f"{now - self._began:7.2f} s +{now - self._step_began:.2f}  {title}")
        self._step_began = now


def _revive_services(mesh: Mesh) -> list[SteadyCalls]:
    """Starts what the checks have killed, and returns a light load for all upstreams."""
    if mesh.all_instances:  # Only HTTP has a latency and status codes to show.
        mesh.configure("service-defaults", "api", Protocol="http")
    for instance in mesh.all_instances:
        instance.start()
    upstreams = (api for instance in mesh.all_instances for api in instance.upstreams.values())
    return [SteadyCalls(api, CALLS_PER_SECOND) for api in upstreams]


def _all_steps(mesh: Mesh) -> Iterator[ProofStep]:
    world = mesh.world
    yield from steps(world)
    # Consul 1.8 cannot configure today's Envoy
    if len(world.spec.datacenters) > 1 and not world.programs.consul:
        yield from mesh_steps(mesh)
    if _has_relay(world):
        yield from detour_steps(mesh)


def _has_relay(world: World) -> bool:
    return len(world.spec.datacenters) > 2 and not world.programs.consul


def _layout(world: World) -> str:
    lines = []
    for datacenter in world.spec.datacenters:
        primary = " (primary)" if datacenter is world.spec.primary else ""
        hosts = [h for h in world.hosts if h.datacenter is datacenter]
        lines.append(f"{datacenter.name}{primary}")
        lines += [
            f"    {h.name:<10} {h.role.value:<8} {h.lan:<12} WAN {h.wan}"
            f"{' (not reachable)' if h.is_server else ':8443'}"
            for h in hosts
        ]
    lines += [
        "Nobody answers at the WAN addresses of the servers, on purpose: everything between the datacenters",
        "has to go through the gateways.",
    ]
    return "\n".join(lines)


def _suggestions(mesh: Mesh, command: str) -> str:
    world = mesh.world
    first = world.servers()[0]
    last = world.servers()[-1]
    here = first.datacenter.name
    there = last.datacenter.name
    at = f"-http-addr {world.url(last).removeprefix('http://')}"
    lines = ["\nThe agents, on this machine:"]
    lines += [
        f"    {world.url(h)}  {h.name} ({h.role.value} of {h.datacenter.name})" for h in world.hosts
    ]
    lines += [
        "Try:",
        f"    {command} members -wan {at}",
        f"    {command} federation status {at}",
        f"    {command} kv put -datacenter {here} {at} greeting hello",
        f"    curl '{world.url(last)}/v1/kv/greeting?dc={here}&raw'",
        f"    curl '{world.url(first)}/v1/catalog/services?dc={there}&pretty'",
        f"    curl '{world.url(last)}/v1/internal/federation-states?pretty'",
    ]
    if world.gateways():
        envoy = world.envoy(world.gateways()[-1])
        lines.append(f"    kill -9 {envoy.pid}    # the gateway of {there}; what is seen then?")
    if _has_relay(world) and isinstance(world.network, NetnsNetwork):
        repair = shlex.join(world.network.cut_link_command(*CUT, on=False))
        lines.append(f"    {repair}    # repairs the link, which is still cut")
    lines.append(f"    tail -f {world.directory}/*/*.log")
    if not world.programs.consul:
        lines += ["The console, which needs no token here:", f"    {world.url(first)}/ui/"]
    if mesh.all_instances:
        called = mesh.all_instances[0]
        lines += [
            f"web calls api {CALLS_PER_SECOND} times a second. Watch the traffic:",
            f"    {world.url(first)}/ui/#/traffic",
            f"    {command} mesh top {at}",
            f"    kill -9 {called.envoy.pid}    # the sidecar of {called.id}; the calls fail over",
        ]
    return "\n".join([*lines, "Ctrl-C ends it."])


def _federation_status(world: World, server: Host) -> str:
    address = world.url(server).removeprefix("http://")
    argv = [*world.programs.proconsul(), "federation", "status", "-http-addr", address]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"{shlex.join(argv)}: {error}"
    return (done.stdout + done.stderr).strip()
