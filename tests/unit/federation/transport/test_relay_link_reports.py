"""When a server suspects a link, and who learns of it (docs/design/tunnels.md)."""

import asyncio
import math
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.domain.federation.link_report import LinkReport
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.transport.links import LinkMonitor
from proconsul.runtime.scope import TaskScope
from tests.support.endpoint_support import ServerInMemory

pytestmark = pytest.mark.virtual_time


async def report_after_losing(names: str, *, branch: str = "") -> LinkReport:
    """Each letter is a datacenter. We are the relay p, and q is the other one."""
    lost: set[str] = set()

    async def responds(servers: Sequence[str], _seconds: float) -> bool:
        return lost.isdisjoint(servers)

    pings: Any = SimpleNamespace(is_prompt=responds, call_any=responds, responds=responds)
    pings.check_silent = Mock()
    pings.silence_s = lambda to: math.inf if to in lost else 0
    context = ServerInMemory("p", "p")
    context.membership.learn(Membership(Roles().with_topology(Topology(1, ("p", "q")))))
    monitor = LinkMonitor(context, pings, Mock(servers=list), ())
    async with TaskScope("links") as scope:
        monitor.update(scope, {"q", *names})
        await asyncio.sleep(0.5)
        lost.update(names)
        await asyncio.sleep(4)
    return await monitor.report(DCSpecificRequest(), Mock(branch=branch))


async def test_a_silent_link_is_suspected_only_while_a_relay_responds() -> None:
    assert (await report_after_losing("a")).suspected == ("a",)
    assert not (await report_after_losing("aq")).suspected


async def test_many_silent_links_cause_few_suspicions() -> None:
    assert len((await report_after_losing("abcdefghijkl")).suspected) == 8


async def test_a_branch_learns_of_a_lost_site_only_while_the_relays_are_split() -> None:
    report = await report_after_losing("a", branch="b")
    assert report == LinkReport(index=report.index)
    assert (await report_after_losing("aq", branch="b")).unreachable == ("a",)
