"""Our servers verify a real Consul server (docs/design/gossip.md) without leaving errors in its log."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination
from proconsul.server.verification.verifier import Verifier
from tests.interop.agent_support import THEIRS, AgentProcess, Agents, ready
from tests.support.configs import runtime_config

pytestmark = [pytest.mark.peer, pytest.mark.ci]


@pytest.fixture
def consul(tmp_path: Path) -> Iterator[AgentProcess]:
    with closing(Agents(tmp_path)) as agents:
        yield ready(agents.server(THEIRS, "s1"))


async def keep_loop_busy() -> None:
    while True:
        time.sleep(0.005)  # noqa: ASYNC251 - it stands for the other work of an agent
        await asyncio.sleep(0)


async def test_a_busy_server_does_not_reset_the_connection(consul: AgentProcess) -> None:
    """The kernel sends a reset if a socket is closed with unread bytes, and Consul logs it."""
    tags = {"role": "consul", "dc": "dc1", "port": "8300", "build": "1.8.7", "vsn": "2"}
    hint = Member("s1", (consul.address, 8301), tags, MemberStatus.ALIVE)
    to = Destination("dc1", "s1", (consul.address, 8300))
    verifier = Verifier(runtime_config(), DirectDialer())
    busy = asyncio.create_task(keep_loop_busy())
    for _ in range(20):
        assert (await verifier.verify(to, hint)).is_alive
    busy.cancel()
    assert not [line for line in consul.complaints() if "rpc" in line]
