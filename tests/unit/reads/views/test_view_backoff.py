"""The retries of a client's views do not keep a server overloaded."""

import asyncio
from contextlib import suppress
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.catalog.subscriptions import ChannelEvents, ChannelRequest
from proconsul.reads.views.channel import ViewChannel
from proconsul.reads.views.view import ViewKey
from proconsul.rpc.errors import DeadlineError
from proconsul.runtime.budget import ByteBudget

pytestmark = pytest.mark.virtual_time


async def pauses_s(members: int, polls: int) -> list[float]:
    """Returns the pauses between channels that fail after so many polls of one second."""
    opened_at = []

    async def send(_method: Any, request: ChannelRequest, _deadline: float) -> Any:
        if request.min_query_index == 1:
            opened_at.append(asyncio.get_running_loop().time())
        if request.min_query_index > polls:
            raise DeadlineError("no answer before the deadline")
        await asyncio.sleep(1)
        return ChannelEvents(is_open=True)

    route: Any = SimpleNamespace(send=send)
    channel = ViewChannel("dc1", route, ByteBudget(1 << 20), lambda: members)
    channel.add(ViewKey("web", False, "", ""))
    with suppress(TimeoutError):
        await asyncio.wait_for(channel.run(), 200)
    return [later - earlier - polls for earlier, later in pairwise(opened_at)]


@pytest.mark.parametrize("polls", [0, 2])
@pytest.mark.parametrize(("members", "longest_s"), [(10, 1), (5000, 25)])
async def test_pauses_grow_with_the_failures_and_the_datacenter(
    members: int, longest_s: float, polls: int
) -> None:
    first, *_, last = await pauses_s(members, polls)
    assert first < 1
    assert longest_s / 2 <= last <= longest_s


async def test_a_channel_that_has_worked_for_a_while_is_replaced_promptly() -> None:
    assert max(await pauses_s(5000, polls=15)) < 0.2
