"""`proconsul dev`: runs federated datacenters on this machine, and checks that they work."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

from proconsul.cli.command import JSON_FLAG, command, out_result, text_stream
from proconsul.config.goflags import Parsed, bool_flag, int_flag, string_flag
from proconsul.dev import netns
from proconsul.dev.demo import Demo
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.network import Network
from proconsul.dev.programs import Programs
from proconsul.dev.spec import Software, WorldError, world_spec
from proconsul.dev.world import World
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.runtime import portable
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.errors import ProconsulError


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
    JSON_FLAG,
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
    portable.require_linux("The demo")
    try:
        return _run_demo(parsed)
    except ProconsulError as error:
        raise CommandError(f"==> {error}") from None


def _run_demo(parsed: Parsed) -> int:
    network, note = _choose_network(parsed)
    with _signals_end_it():
        world = _plan_world(parsed, network)
        demo = Demo(world, _say)
        try:
            _say(f"network: {network.kind}{f' ({note})' if note else ''}")
            is_proved = demo.prove()
            out_result(parsed, {"Proved": is_proved, "Directory": str(world.directory)})
            if not is_proved:
                return 1
            if not parsed["once"]:
                demo.keep_running(_own_command())
            return 0
        except KeyboardInterrupt:
            return 130 if parsed["once"] else 0
        finally:
            # A second Ctrl-C must not interrupt the cleanup
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            demo.stop()


def _choose_network(parsed: Parsed) -> tuple[Network, str | None]:
    """Returns namespaces if possible, and otherwise loopback addresses with a note. Raises `WorldError`."""
    if parsed["netns"] and parsed["loopback"]:
        raise WorldError("-netns and -loopback exclude each other")
    if parsed["loopback"]:
        return LoopbackNetwork(), "chosen by -loopback"
    try:
        netns.check_available()
    except WorldError as error:
        if parsed["netns"]:
            raise
        return LoopbackNetwork(), str(error)
    return NetnsNetwork(), None


def _plan_world(parsed: Parsed, network: Network) -> World:
    consul = parsed["consul-binary"]
    spec = world_spec(
        datacenters=parsed["datacenters"],
        servers=parsed["servers"],
        gateways=parsed["gateways"],
        software=Software.CONSUL if consul else Software.PROCONSUL,
        log_level=parsed["log-level"],
        agent_config={"ui": not consul},
    )
    directory = Path(parsed["dir"]).resolve() if parsed["dir"] else None
    programs = Programs(consul=consul, envoy=find_envoy(parsed["envoy-binary"]))
    try:
        return World(spec, network, programs, directory, keep=parsed["keep"])
    except OSError as error:
        raise WorldError(f"{error}: name a directory to write to by -dir or TMPDIR") from error


def _own_command() -> str:
    """Returns the command with which the user can run proconsul from the current directory."""
    if Path(".venv/bin/proconsul").exists():
        return ".venv/bin/proconsul"
    return "proconsul" if sys.argv[0].endswith("main.py") else Path(sys.argv[0]).name


def _say(text: str) -> None:
    stream = text_stream()
    try:
        stream.write(text + "\n")
        stream.flush()
    except OSError:
        # The reader has closed the pipe (`| head`), or the disk is full. This ends like an interruption
        with open(os.devnull, "w", encoding="utf-8") as nowhere:
            os.dup2(nowhere.fileno(), stream.fileno())
        raise KeyboardInterrupt from None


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
