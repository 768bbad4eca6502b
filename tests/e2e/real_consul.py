"""Worlds in which some datacenters are run by real Consul, and what is asked of them."""

import contextlib
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from proconsul.dev.spec import DatacenterSpec, Host, Software, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.dev.world import World
from tests.e2e.deployments import CONFIG, LogMark, run_by
from tests.e2e.e2e_support import gateways_pass

OURS = Software.PROCONSUL
THEIRS = Software.CONSUL

_UNKNOWN = re.compile(
    r"can't find (?:service|method) \S+|unrecognized RPC byte|unknown (?:command|type)"
)


def spec_of(*software: Software) -> WorldSpec:
    """One server and one gateway a datacenter; the first is the primary."""
    datacenters = [DatacenterSpec(f"dc{n}", software=s) for n, s in enumerate(software, 1)]
    return WorldSpec(tuple(datacenters), agent_config=CONFIG)


def server_of(world: World, software: Software) -> Host:
    return next(s for s in world.servers() if s.software is software)


def command(world: World, host: Host, software: Software, *argv: str) -> str:
    """Output of either's command, run on a host against its agent. Raises OSError if it fails."""
    binary = world.programs.command(software)
    done = subprocess.run(
        world.network.command(host, [*binary, *argv]),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    if done.returncode != 0:
        raise OSError(f"{' '.join(argv)}: {done.stdout}{done.stderr}")
    return done.stdout


def rows(output: str) -> list[list[str]]:
    """The words of a table's lines, without its head, sorted."""
    return sorted(line.split() for line in output.splitlines()[1:])


def wan_members(world: World, host: Host) -> dict[str, Mapping[str, Any]]:
    """By name."""
    found: Sequence[Mapping[str, Any]] = world.api(host).get("/v1/agent/members", wan=1)
    return {member["Name"]: member for member in found}


@contextlib.contextmanager
def no_complaints(world: World) -> Iterator[None]:
    """Checks that Consul's agents log no warning or error during the block."""
    gateways_pass(world)
    mark = LogMark.now(world)
    yield
    complaints = mark.complaints(world, run_by(world, THEIRS))
    assert not complaints, complaints


def misunderstandings(world: World) -> list[str]:
    """Lines of all logs that speak of calls or commands that one side does not know."""
    return [
        f"{host.label}: {line}"
        for host in world.hosts
        for line in world.agent(host).log.read_text(errors="replace").splitlines()
        if _UNKNOWN.search(line)
    ]
