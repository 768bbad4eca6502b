"""The decisions of watches, locks and registrations, in virtual time."""

import asyncio
import json
import os
import tempfile
from contextlib import ExitStack, nullcontext
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from proconsul.client import (
    AgentAbsentError,
    ApiCall,
    ApiError,
    ApiResponse,
    AsyncClient,
    Client,
    ClientClosedError,
    LockLostError,
    LockTimeoutError,
    NoResponseError,
    calls,
)
from proconsul.client.recipes.asynchronous import now
from proconsul.client.recipes.lock_layouts import LOCK_FLAG
from proconsul.client.recipes.registration import Registrant

pytestmark = pytest.mark.virtual_time(deadline_s=3600)


@pytest.fixture(autouse=True)
def virtual_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.client.asynchronous.monotonic", now)


@pytest.fixture
def shared_ids(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    monkeypatch.setattr(tempfile, "gettempdir", lambda: str(tmp_path))
    return tmp_path


class Scripted(AsyncClient):
    """Responds with pairs of index and key, or with errors. It is closed after the last one."""

    def __init__(self, *script: tuple[int | str, str] | ApiError) -> None:
        super().__init__("agent:8500")
        self._script = list(script)
        self.positions: list[object] = []
        self.times: list[float] = []

    async def send(self, call: ApiCall[Any]) -> ApiResponse[Any]:
        if not self._script:
            raise ClientClosedError("")
        self.positions.append(call.query.get("index") or call.query.get("hash"))
        self.times.append(now())
        if isinstance(step := self._script.pop(0), ApiError):
            raise step
        header = "x-consul-index" if isinstance(step[0], int) else "x-consul-contenthash"
        return ApiResponse(call, 200, {header: str(step[0])}, json.dumps([step[1]]).encode())

    async def changes(self, **options: Any) -> str:
        return "".join([keys.pop() async for keys in self.watch(calls.kv.keys(), **options)])


@pytest.mark.parametrize(
    ("script", "positions", "changes"),
    [
        pytest.param([(5, "a"), (6, "a"), (7, "b")], [None, 5, 6], "ab", id="unchanged"),
        pytest.param(
            [(9, "a"), (3, "b"), (3, "b"), (4, "c")], [None, 9, None, 3], "abc", id="reset"
        ),
        pytest.param([(9, "a"), (9, "a"), (3, "b")], [None, 9, None], "ab", id="restore"),
        pytest.param([(0, "a"), (0, "b"), (0, "b")], [None, 1, 1], "ab", id="zero"),
        pytest.param([("y", "a"), ("x", "b"), ("x", "b")], [None, "y", "x"], "ab", id="hash"),
        pytest.param([(9, "a"), ApiError("", 500), (2, "b")], [None, 9, None], "ab", id="outage"),
    ],
)
async def test_a_watch_yields_each_change_once(
    script: list[Any], positions: list[object], changes: str
) -> None:
    client = Scripted(*script)
    assert await client.changes() == changes
    assert client.positions == positions


async def test_a_watch_sends_three_requests_and_then_ten_per_second() -> None:
    client = Scripted(*[(1, "a")] * 23)
    await client.changes()
    assert (client.times[2], client.times[-1]) == pytest.approx((0, 2))


async def test_a_watch_backs_off_and_logs_ever_less(caplog: pytest.LogCaptureFixture) -> None:
    client = Scripted(*[NoResponseError("down")] * 9, (1, "a"))
    assert await client.changes() == "a"
    delays = [later - earlier for earlier, later in pairwise(client.times)]
    assert delays[0] <= 0.25
    assert 1.5 <= delays[-1] <= 2
    assert len(caplog.records) == 4


@pytest.mark.parametrize("script", [[ApiError("bad filter", 500)], [(1, "a"), ApiError("", 403)]])
async def test_a_permanent_error_is_raised_unless_a_handler_takes_it(script: list[Any]) -> None:
    with pytest.raises(ApiError):
        await Scripted(*script).changes()
    errors: list[ApiError] = []
    assert "b" in await Scripted(*script, (2, "b")).changes(on_error=errors.append)
    assert errors == script[-1:]


async def test_only_a_blocking_read_can_be_watched() -> None:
    with pytest.raises(ValueError, match="not a blocking query"):
        Scripted().watch(calls.kv.put("a"))


class OneKey(AsyncClient):
    """Servers with one lock, behind a link on which responses take `delay_s`."""

    def __init__(self, delay_s: float = 0.01) -> None:
        self.delay_s = delay_s
        self.outage = (0.0, 0.0)
        self.is_stalled = False
        self.holder = ""
        self.renewed_at: dict[str, float] = {}
        self.destroyed: list[str] = []

    async def send(self, call: ApiCall[Any]) -> ApiResponse[Any]:
        await asyncio.sleep(call.wait_s)
        if self.outage[0] <= now() < self.outage[1]:
            await asyncio.sleep(100 if self.is_stalled else 0)
            raise NoResponseError("down")
        body = json.dumps(self._apply(call)).encode()
        await asyncio.sleep(self.delay_s)
        return ApiResponse(call, 200, {"x-consul-index": "5"}, body)

    def _apply(self, call: ApiCall[Any]) -> object:
        match call.path.split("/")[3:], call.query:
            case ["create"], _:
                self.renewed_at[str(now())] = now()
                return {"ID": str(now())}
            case ["renew", session], _:
                if self.renewed_at[session] + 15 < now():
                    return None
                self.renewed_at[session] = now()
            case ["destroy", session], _:
                self.destroyed.append(session)
            case _, {"acquire": session}:
                self.holder = self.holder or session
                return self.holder == session
            case _, {"cas": 7} if call.method == "DELETE":
                self.holder = ""
                return True
        return [{"Key": "a/.lock", "Flags": LOCK_FLAG, "Session": self.holder, "ModifyIndex": 7}]


async def hold(client: AsyncClient, seconds: float, **options: Any) -> None:
    async with client.lock("a", **options):
        await asyncio.sleep(seconds)


@pytest.mark.parametrize("is_stalled", [False, True])
@pytest.mark.parametrize("delay_s", [0.01, 2.5])
@pytest.mark.parametrize("cut_at", [40, 41, 42])
async def test_a_holder_stops_before_its_session_can_expire(
    cut_at: int, delay_s: float, is_stalled: bool
) -> None:
    client = OneKey(delay_s)
    client.outage = (cut_at, 3600)
    client.is_stalled = is_stalled
    reports: list[float] = []
    with pytest.raises(LockLostError, match="could not be renewed"):
        await hold(client, 7200, on_lost=lambda: reports.append(now()))
    (reported_at,) = reports
    assert cut_at < reported_at < client.renewed_at[client.holder] + 15


async def test_a_holder_outlasts_an_election() -> None:
    client = OneKey()
    client.outage = (20.9, 30.9)
    await hold(client, 60)
    assert not client.holder


async def test_a_candidate_outlasts_the_expiry_of_its_session() -> None:
    client = OneKey()
    client.holder = "another"
    client.outage = (5, 60)
    asyncio.get_running_loop().call_at(70, setattr, client, "holder", "")
    await hold(client, 1)
    assert len(client.renewed_at) == 2


async def test_a_contender_gives_up_at_its_timeout() -> None:
    client = OneKey()
    client.holder = "another"
    with pytest.raises(LockTimeoutError):
        await hold(client, 1, timeout_s=40)
    assert 40 <= now() < 41
    assert client.destroyed == [*client.renewed_at]


@pytest.mark.parametrize("cancel_at", [1.5, 2.5, 3.5, 10])
async def test_a_cancelled_contender_leaves_nothing_behind(cancel_at: float) -> None:
    client = OneKey(delay_s=1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(hold(client, 60), cancel_at)
    assert not client.holder
    assert client.destroyed == [*client.renewed_at]


async def test_a_loss_that_only_the_release_reveals_is_reported() -> None:
    client = OneKey()
    with pytest.raises(LockLostError):
        async with client.lock("a"):
            client.holder = "another"
    assert client.holder == "another"


async def test_a_candidate_waits_for_an_absent_agent_unless_it_should_not() -> None:
    client = OneKey()
    client.outage = (0, 100)
    for options in ({"fail_fast": True}, {"timeout_s": 20}):
        with pytest.raises(NoResponseError):
            await hold(client, 1, **options)
    assert now() == pytest.approx(20)
    await hold(client, 1)


class SyncOneKey(Client):
    """Notes the paths of its requests, and raises `error` if that is set."""

    def __init__(self) -> None:
        super().__init__("agent:8500")
        self.servers = OneKey()
        self.paths: list[str] = []
        self.error: ApiError | None = None

    def send(self, call: ApiCall[Any]) -> ApiResponse[Any]:
        if self.error:
            raise self.error
        self.paths.append(call.path)
        return ApiResponse(call, 200, {}, json.dumps(self.servers._apply(call)).encode())

    @property
    def has_deregistered(self) -> bool:
        return any("deregister" in path for path in self.paths)


@pytest.mark.usefixtures("shared_ids")
@pytest.mark.parametrize("is_child", [False, True])
async def test_a_forked_child_neither_holds_nor_releases(is_child: bool) -> None:
    client = SyncOneKey()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("proconsul.client.recipes.sync.in_background", lambda *_, **__: nullcontext())
        with client.registration("web"), client.lock("a") as lock:
            if is_child:
                patch.setattr(os, "getpid", lambda: 0)
            assert lock.is_held != is_child == lock.lost.is_set()
    assert client.has_deregistered != is_child == bool(client.servers.holder)


async def test_only_the_last_worker_deregisters(shared_ids: Path) -> None:
    client = SyncOneKey()
    with ExitStack() as first:
        first.enter_context(client.registration("web", port=80))
        client.error = AgentAbsentError("down")
        with client.registration("web", port=80):
            client.error = None
            first.close()
            assert not client.has_deregistered
    assert client.has_deregistered
    assert not os.listdir(shared_ids)


@pytest.mark.usefixtures("shared_ids")
async def test_a_worker_registers_only_after_the_last_one_has_deregistered() -> None:
    old = Registrant("web")
    list(old.start())
    leaving = old.deregister()
    next(leaving)
    new = Registrant("web")
    starting = new.start()
    assert isinstance(next(starting), float)
    list(leaving)
    assert next(starting).path == "/v1/agent/service/register"
    assert list(new.deregister())


@pytest.mark.usefixtures("shared_ids")
@pytest.mark.parametrize(("error", "requests"), [(ApiError("", 400), 1), (NoResponseError(""), 2)])
async def test_a_failed_registration_is_undone_only_if_it_may_exist(
    error: ApiError, requests: int
) -> None:
    client = Scripted(error, (0, ""))
    with pytest.raises(ApiError):
        await client.registration("web").__aenter__()
    assert len(client.times) == requests


async def unhealthy(*_arguments: object) -> bool:
    return False


async def test_a_callback_that_would_never_be_awaited_is_refused() -> None:
    client = Scripted()
    with pytest.raises(TypeError, match="is_healthy"):
        client.registration("web", is_healthy=unhealthy)
    with pytest.raises(TypeError, match="on_lost"):
        client.lock("a", on_lost=unhealthy)
    with pytest.raises(TypeError, match="on_lost"):
        client.leadership("a", "b", on_lost=unhealthy)
    with pytest.raises(TypeError, match="on_error"):
        client.watch(calls.kv.keys(), on_error=unhealthy)


async def test_a_pending_result_is_not_healthy(caplog: pytest.LogCaptureFixture) -> None:
    _, heartbeat = Registrant("web", is_healthy=asyncio.Future).register()
    assert json.loads(heartbeat.body) == {"Status": "critical"}
    assert "is_healthy must return a bool" in caplog.text


async def test_a_holder_cannot_block_the_loop_that_renews_its_lock() -> None:
    async with OneKey().lock("a") as lock:
        with pytest.raises(RuntimeError, match="would block the event loop"):
            lock.lost.wait(0.01)


async def test_watching_a_result_names_the_remedy() -> None:
    with pytest.raises(TypeError, match=r"calls\.kv\.get"):
        Scripted().watch(None)


async def test_a_setting_of_none_is_refused_by_its_name() -> None:
    with pytest.raises(TypeError, match="'verify' cannot be None"):
        AsyncClient(verify=None)
    with pytest.raises(TypeError, match="'token' cannot be None"):
        AsyncClient(timeout_s=None).using(token=None)
