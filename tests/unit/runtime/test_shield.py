"""A write outlives its caller, within limits."""

import asyncio
from contextlib import aclosing
from functools import partial
from typing import Any

import pytest

from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.kv.session import Session
from proconsul.domain.log.messages import MessageType
from proconsul.raft.errors import ApplyTimeout
from proconsul.runtime.shield import ABANDONED_MAX, WriteShield
from tests.support.single_server import call, leading_server
from tests.support.waiting import until


@pytest.mark.virtual_time(deadline_s=60)
async def test_a_client_that_abandons_many_writes_delays_only_its_own_new_ones() -> None:
    commit = asyncio.Event()
    quick = partial(asyncio.sleep, 0, "done")
    results: list[str] = []

    async def write() -> None:
        await commit.wait()
        results.append(await shield.run(quick, "greedy"))

    async with aclosing(WriteShield()) as shield:
        for _ in range(ABANDONED_MAX + 10):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(shield.run(write, "greedy"), 0.01)
        waiting = asyncio.ensure_future(shield.run(quick, "greedy"))
        assert await shield.run(quick, "honest") == "done"
        await asyncio.sleep(1)
        assert not waiting.done()
        commit.set()
        assert await waiting == "done"
        await asyncio.sleep(1)
    assert len(results) == ABANDONED_MAX


async def test_the_outcome_of_a_write_is_unknown_if_the_agent_stops() -> None:
    async with aclosing(WriteShield()) as shield:
        caller = asyncio.ensure_future(shield.run(asyncio.Event().wait, "client"))
        await asyncio.sleep(0)
    with pytest.raises(OutcomeUnknownError):
        await caller


@pytest.mark.deadline(30)
@pytest.mark.parametrize("times_out", [False, True])
async def test_a_session_expires_although_its_creator_got_no_response(
    monkeypatch: pytest.MonkeyPatch, times_out: bool
) -> None:
    async with leading_server(session_ttl_min_s=0.01) as server:
        await until(lambda: server.store.catalog.node_checks("s1").value)
        apply = server.context.apply
        created: list[str] = []

        async def interrupt(kind: MessageType, request: Any, **options: Any) -> Any:
            result = await apply(kind, request, **options)
            if kind is MessageType.SESSION and request.op == "create":
                created.append(result)
                if times_out:
                    raise ApplyTimeout("apply")
                caller.cancel()
                await asyncio.sleep(0)
            return result

        monkeypatch.setattr(server.context, "apply", interrupt)
        caller = asyncio.ensure_future(
            call(server, "Session.Apply", session=Session(node="s1", ttl="10ms"))
        )
        await asyncio.gather(caller, return_exceptions=True)
        assert created
        await until(lambda: not server.store.sessions.all().value)
