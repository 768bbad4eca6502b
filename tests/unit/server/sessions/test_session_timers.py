"""Sessions end in time, and only on the leader; locks that were taken away rest."""

import asyncio

import pytest

from proconsul.app.server import Server
from proconsul.domain.kv import session as s
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.server.reads import RequestError
from proconsul.server.sessions import timers as session_timers
from proconsul.server.sessions.timers import SessionTimers
from proconsul.state import sessions as sessions_state
from proconsul.state.transaction import Transaction
from proconsul.telemetry.metrics import Metrics
from tests.support.endpoint_support import ServerInMemory
from tests.support.server_support import running, server_config
from tests.support.waiting import until


class _Log(ServerInMemory):
    """Records the sessions that timers have ended."""

    def __init__(self) -> None:
        super().__init__()
        self.ended: list[str] = []

    async def apply(self, type_: MessageType, request: s.SessionRequest) -> None:
        assert (type_, request.op, request.datacenter) == (
            MessageType.SESSION, s.SESSION_DESTROY, "dc1",
        )  # fmt: skip
        await super().apply(type_, request)
        self.ended.append(request.session.id)

    def add(self, session: s.Session) -> s.Session:
        def insert(tx: Transaction) -> None:
            sessions_state.insert(tx, session)

        self.store.write(5, insert)
        return session


@pytest.mark.virtual_time
async def test_sessions_expire_after_twice_their_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_timers, "RETRY_S", 0.01)
    log = _Log()
    log.raft.refusals = 2
    timers = SessionTimers(log, lambda: False)
    loop = asyncio.get_running_loop()
    found = log.add(s.Session(id="found", ttl="100ms"))
    for name, ttl in (("no", ""), ("zero", "0s"), ("odd", "x"), ("long", "1h")):
        log.add(s.Session(id=name, ttl=ttl))
    timers.reset(found)
    assert len(timers) == 0  # it does not lead
    began = loop.time()
    leading = loop.create_task(timers.run())
    await until(lambda: len(timers) == 2)
    renewed = s.Session(id="renewed", ttl="150ms")
    cleared = s.Session(id="cleared", ttl="50ms")
    timers.reset(renewed)
    timers.reset(cleared)
    timers.clear("cleared")
    await until(lambda: log.ended == ["found"])
    assert loop.time() - began >= 0.2
    timers.reset(renewed)
    again = loop.time()
    await until(lambda: log.ended == ["found", "renewed"])
    assert loop.time() - again >= 0.3
    leading.cancel()
    await asyncio.wait([leading])
    assert len(timers) == 0


@pytest.mark.virtual_time
async def test_no_session_expires_while_its_renewal_has_to_wait() -> None:
    log = _Log()
    clock = asyncio.get_running_loop().time
    released_at = clock() + 15
    timers = SessionTimers(log, lambda: clock() < released_at)
    log.add(s.Session(id="short", ttl="2s"))
    async with TaskScope("leader") as scope:
        _ = scope.spawn("timers", timers.run())
        await asyncio.sleep(15)
        assert not log.ended
        await asyncio.sleep(4)
        assert log.ended == ["short"]


async def test_a_session_and_its_lock_on_a_server() -> None:
    server = Server(server_config("s1", session_ttl_min_s=0.1), Metrics())
    async with running(server):
        await until(lambda: server.store.catalog.node("s1").value is not None)

        async def create(**fields: object) -> str:
            session = s.Session(node="s1", **fields)  # type: ignore[arg-type]
            request = s.SessionRequest(datacenter="dc1", op=s.SESSION_CREATE, session=session)
            found: str = await server.call(methods.SESSION_APPLY, request)
            return found

        async def lock(key: str, session: str) -> bool:
            entry = kv.DirEntry.of(key, b"", session=session)
            request = kv.KVSRequest(datacenter="dc1", op=kv.KV_LOCK, dir_ent=entry)
            taken: bool = await server.call(methods.KVS_APPLY, request)
            return taken

        for fields, text in (
            (
                {"ttl": "1ms"},
                r"Invalid Session TTL '1000000', must be between \[100ms=24h0m0s\]",
            ),
            ({"ttl": "25h"}, "Invalid Session TTL"),
            ({"ttl": "x"}, "Session TTL 'x' invalid"),
            ({"behavior": "x"}, "Invalid Behavior setting 'x'"),
        ):
            with pytest.raises(RequestError, match=text):
                await create(**fields)
        short = await create(ttl="1500ms", lock_delay_ns=3_000_000_000)
        other = await create()
        assert await lock("k", short)
        assert not await lock("k", other)
        query = s.SessionSpecificRequest(datacenter="dc1", session=short)  # the old name
        renewed = await server.call(methods.SESSION_RENEW, query)
        assert [row.id for row in renewed.sessions] == [short]
        await until(lambda: server.store.sessions.get(short).value is None)
        assert not await lock("k", other)  # it rests
        deadline = asyncio.get_running_loop().time() + 30
        while not await lock("k", other):
            assert asyncio.get_running_loop().time() < deadline
            await asyncio.sleep(0.02)
        assert (await server.call(methods.SESSION_RENEW, query)).sessions is None
        listed = await server.call(methods.SESSION_LIST, s.SessionSpecificRequest(datacenter="dc1"))
        assert [row.id for row in listed.sessions] == [other]
