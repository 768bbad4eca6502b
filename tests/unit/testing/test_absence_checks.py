"""Positive controls: each check for an absence detects a planted fault, and fails if it cannot observe."""

import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.dev import socket_observer
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.spec import WorldError, world_spec
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.dev.world import World
from proconsul.testing.world_runner import internal_faults
from tests.e2e.deployments import LogMark
from tests.interop.agent_support import until

_AGENT = """
import asyncio, logging, uvloop
from proconsul.telemetry import logs

logs.setup(logs.Logging())
log = logging.getLogger("proconsul.agent")

async def main():
    {}
    await asyncio.sleep(0)

uvloop.run(main())
"""


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    """A world that is neither built nor started."""
    with World(world_spec(2), LoopbackNetwork(), directory=tmp_path) as planned:
        yield planned


def run_as_agent(world: World, statement: str) -> None:
    world.build()
    agent = world.agent(world.host("dc1-s1"))
    agent.argv = [sys.executable, "-c", _AGENT.format(statement)]
    agent.start()
    assert agent.wait(WAIT_TIMEOUT_S)
    assert "<module>" not in agent.log.read_text()


def is_isolated_while_connected(world: World, address: str) -> bool:
    """Poses as the server of dc2."""
    world.network.watch({os.getpid(): world.host("dc2-s1")})
    with (
        socket.create_server((address, 0)) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        return world.network.evidence().isolated


def test_isolation_needs_a_connection_to_a_gateway_and_none_to_a_server(world: World) -> None:
    world.build()
    assert not world.network.evidence().isolated
    assert is_isolated_while_connected(world, world.host("dc1-g1").wan)
    assert not is_isolated_while_connected(world, world.host("dc1-s1").lan)


def test_one_datagram_to_a_server_ends_the_isolation(world: World) -> None:
    world.build()
    assert is_isolated_while_connected(world, world.host("dc1-g1").wan)
    with socket.socket(type=socket.SOCK_DGRAM) as gossip:
        gossip.sendto(b"ping", (world.host("dc1-s1").wan, 8302))
    until(lambda: not world.network.evidence().isolated)


def test_a_blind_observer_does_not_start(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_observer, "_remote_addresses", dict)
    monkeypatch.setattr(socket_observer, "_SELF_TEST_S", 0)
    with pytest.raises(WorldError, match="sees its own test traffic"):
        world.build()


@pytest.mark.ci
@pytest.mark.parametrize(
    "statement",
    [
        "asyncio.get_running_loop().call_soon(divmod, 1, 0)",
        "asyncio.create_task(asyncio.sleep('long'))",
        "try: 1 / 0\n    except Exception: log.exception('a handler failed')",
    ],
)
def test_an_unexpected_exception_is_found_in_the_log(world: World, statement: str) -> None:
    run_as_agent(world, statement)
    assert any("Traceback" in line for line in internal_faults(world))


def test_a_warning_is_found_in_the_log(world: World) -> None:
    run_as_agent(world, "log.info('started'); log.warning('planted')")
    (complaint,) = LogMark.beginning(world).complaints(world, world.servers("dc1"))
    assert "planted" in complaint


def test_a_log_in_an_unknown_format_does_not_count_as_free_of_warnings(world: World) -> None:
    run_as_agent(world, "print('level=warn msg=planted')")
    with pytest.raises(AssertionError, match="expected format"):
        LogMark.beginning(world).complaints(world, world.servers("dc1"))


def test_without_envoy_the_demo_names_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    assert main(["dev", "-once", "-loopback"]) == 1
    assert "install the package proconsul-envoy" in capsys.readouterr().err
