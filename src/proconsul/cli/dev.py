"""`proconsul dev`: runs federated datacenters on this machine, and checks that they work."""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

from proconsul.cli.command import command
from proconsul.config.goflags import Parsed, bool_flag, int_flag, string_flag
from proconsul.dev import netns
from proconsul.dev.detour_proof import CUT, detour_steps
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.mesh import Mesh
from proconsul.dev.mesh_proof import mesh_steps
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.network import Network
from proconsul.dev.programs import Programs
from proconsul.dev.proof import Step, isolated, steps
from proconsul.dev.spec import Host, Software, WorldError, world_spec
from proconsul.dev.world import World
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.errors import ProconsulError

STEP_TIMEOUT_S = 60.0


@command(
    int_flag("datacenters", "Number of datacenters: 1 to 5.", 2),
    int_flag("servers", "Servers in each datacenter: 1 or 3.", 1),
    int_flag("gateways", "Mesh gateways in each datacenter: 1 to 9.", 1),
    bool_flag("once", "End after the proof, with status 0 if everything was proved."),
    bool_flag("netns", "Use network namespaces, and fail if they are not possible."),
    bool_flag("loopback", "Use loopback addresses even if namespaces are possible."),
    bool_flag("keep", "Keep configuration, certificates, data and logs at the end."),
    string_flag("dir", "Directory for these files. Default: a temporary one."),
    string_flag("envoy-binary", "The envoy binary to run. Default: the one on $PATH."),
    string_flag("consul-binary", "Run this Consul 1.8 as the agents, for comparison."),
    string_flag("log-level", "Log level of the agents.", "DEBUG"),
)
def run(parsed: Parsed) -> int:
    """Runs federated datacenters on this machine, whose servers reach each other only
    through Envoy mesh gateways. It checks that this works, also for calls between
    services, and runs until Ctrl-C.

    As root each host gets a network namespace and each datacenter a NAT router,
    and the kernel enforces and counts the isolation. Otherwise the hosts are
    loopback addresses.

    $ proconsul dev -datacenters 3 -servers 3
    """
    if parsed.args:
        raise UsageError(f"unexpected arguments: {' '.join(parsed.args)}")
    try:
        return _Demo(parsed).run()
    except ProconsulError as error:
        raise CommandError(f"==> {error}") from None


def choose_network(parsed: Parsed) -> tuple[Network, str]:
    """Returns namespaces if possible, and otherwise loopback addresses with the reason.

    Raises WorldError.
    """
    if parsed["netns"] and parsed["loopback"]:
        raise WorldError("-netns and -loopback exclude each other")
    if parsed["loopback"]:
        return LoopbackNetwork(), "chosen by -loopback"
    reason = netns.why_not()
    if not reason:
        return NetnsNetwork(), ""
    if parsed["netns"]:
        raise WorldError(f"no network namespaces: {reason}")
    return LoopbackNetwork(), f"no network namespaces: {reason}"


class _Demo:
    """One run of the command. It prints each step."""

    def __init__(self, parsed: Parsed) -> None:
        self._flags = parsed
        self._began = time.monotonic()
        self._step_began = self._began

    def run(self) -> int:
        network, reason = choose_network(self._flags)
        consul = str(self._flags["consul-binary"])
        spec = world_spec(
            self._flags["datacenters"],
            self._flags["servers"],
            self._flags["gateways"],
            Software.CONSUL if consul else Software.PROCONSUL,
            log_level=str(self._flags["log-level"]),
            agent_config={"ui": not consul},
        )
        directory = Path(str(self._flags["dir"])).resolve() if self._flags["dir"] else None
        programs = Programs(consul=consul, envoy=find_envoy(str(self._flags["envoy-binary"])))
        with _signals_end_it():
            try:
                world = World(spec, network, programs, directory, keep=bool(self._flags["keep"]))
            except OSError as error:
                raise WorldError(
                    f"{error}: name a directory to write to by -dir or TMPDIR"
                ) from error
            try:
                return self._with(world, reason)
            except KeyboardInterrupt:
                return 130 if self._flags["once"] else 0
            finally:
                self._end(world)

    def _with(self, world: World, reason: str) -> int:
        self._say(f"network: {world.network.kind}{f' ({reason})' if reason else ''}")
        self._say(f"files and logs: {world.directory}")
        self._say(_layout(world))
        try:
            world.build()
            self._done("hosts, routers, certificates and gossip key are there")
            for host in world.hosts:
                world.start_agent(host)
            self._done(f"{len(world.hosts)} agents started")
            for host in world.gateways():
                world.start_envoy(host)
            self._done(f"{len(world.gateways())} Envoys started")
            for step in _all_steps(world):
                self._prove(step)
            isolated(world)  # It must also have held during the calls.
        except (WorldError, OSError) as error:
            self._fail(world, error)
            return 1
        self._say(f"\nProved, after {time.monotonic() - self._began:.1f} s.")
        if self._flags["once"]:
            return 0
        self._say(_invitation(world))
        self._stay(world)
        return 0

    def _prove(self, step: Step) -> None:
        seen = step.run(STEP_TIMEOUT_S)
        self._done(step.title)
        self._say(textwrap.indent(seen, " " * 14))

    def _stay(self, world: World) -> None:
        gone = {process.name for process in world.processes() if not process.running}
        while True:
            time.sleep(0.5)
            for process in world.processes():
                if not process.running and process.name not in gone:
                    gone.add(process.name)
                    self._say(f"{process.name} has ended; its log: {process.log}")

    def _fail(self, world: World, error: Exception) -> None:
        self._say(f"\nNOT PROVED, after {time.monotonic() - self._began:.1f} s: {error}")
        with contextlib.suppress(OSError, WorldError, AttributeError):
            self._say("\n" + "\n".join(world.network.evidence().lines))
        for process in world.processes():
            state = "" if process.running else " (has ended)"
            self._say(f"\n--- {process.name}{state}, the end of {process.log}")
            self._say(textwrap.indent(process.tail(), "    "))
        for server in world.servers():
            self._say(f"\n--- federation status at {server.name}")
            self._say(textwrap.indent(_federation_status(world, server), "    "))

    def _end(self, world: World) -> None:
        # A second Ctrl-C must not interrupt the cleanup
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        with contextlib.suppress(KeyboardInterrupt):
            self._say("ending the world ...")
        processes = world.processes()
        world.stop()
        if left := [process.name for process in processes if process.running] + netns.own():
            raise WorldError(f"could not remove {', '.join(left)}: the next run tries again")
        where = f"; files are kept in {world.directory}" if world.keeps_files else ""
        self._say(f"ended: no process, no namespace is left{where}")

    def _done(self, title: str) -> None:
        now = time.monotonic()
        self._say(f"{now - self._began:7.2f} s +{now - self._step_began:.2f}  {title}")
        self._step_began = now

    @staticmethod
    def _say(text: str) -> None:
        try:
            sys.stdout.write(text + "\n")
            sys.stdout.flush()
        except OSError:
            # The reader has closed the pipe (`| head`), or the disk is full. This ends like an interruption
            with open(os.devnull, "w", encoding="utf-8") as nowhere:
                os.dup2(nowhere.fileno(), sys.stdout.fileno())
            raise KeyboardInterrupt from None


def _all_steps(world: World) -> Iterator[Step]:
    yield from steps(world)
    mesh = Mesh(world)
    # Consul 1.8 cannot configure today's Envoy
    if len(world.spec.datacenters) > 1 and not world.programs.consul:
        yield from mesh_steps(mesh)
    if _has_relay(world):
        yield from detour_steps(mesh)


def _has_relay(world: World) -> bool:
    return len(world.spec.datacenters) > 2 and not world.programs.consul


@contextlib.contextmanager
def _signals_end_it() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP end the world like Ctrl-C."""

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = {n: signal.getsignal(n) for n in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    for number in before:
        # SIGINT is set, too, since shells start background jobs with it ignored
        signal.signal(number, interrupt)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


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


def _invitation(world: World) -> str:
    command = Path(sys.argv[0]).name if not sys.argv[0].endswith("main.py") else "proconsul"
    if Path(".venv/bin/proconsul").exists():
        command = ".venv/bin/proconsul"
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
    return "\n".join([*lines, "Ctrl-C ends it."])


def _federation_status(world: World, server: Host) -> str:
    address = world.url(server).removeprefix("http://")
    argv = [*world.programs.proconsul(), "federation", "status", "-http-addr", address]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"{shlex.join(argv)}: {error}"
    return (done.stdout + done.stderr).strip()
