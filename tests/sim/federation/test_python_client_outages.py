"""Every recipe of the Python client, with an agent that is absent, hangs or restarts at each step.

A step is the moment before a request, or the one before its response. Each step has its own application.
All of them wait at their step, so that one fault of the real agent meets them all. `Client` has the same
routines as `AsyncClient`, but its threads cannot be simulated.
"""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from proconsul.client import ApiCall, ApiError, AsyncClient, LockLostError, NoResponseError, calls
from proconsul.client.recipes.asynchronous import now
from proconsul.client.transport.messages import PreparedCall
from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.federation import Federation

FAULT_AT_S = 8.0
OUTAGES_S = {"restarts": 0, "absent": 45, "leaves": 45, "stalls": 7, "hangs": 120}
"""The TTLs are 15 s. An agent that leaves is also deleted from the catalog."""
HANGS = ("stalls", "hangs")


class Application(AsyncClient):
    """A client that meets the fault at one step. A hanging agent executes all requests when it resumes."""

    def __init__(self, step: int, fault: str, fault_at: float, token: str) -> None:
        super().__init__("127.0.0.1:8500", token=token, keep_alive=False)
        self.name = f"app{step}"
        self.steps = 0
        self.fault_at = fault_at
        self.healed_at = fault_at + OUTAGES_S[fault]
        self.terms: list[tuple[float, float, int]] = []
        self._step = step
        self._hangs = fault in HANGS

    async def send(self, call: ApiCall[Any]) -> Any:
        await self._pass_step()
        try:
            async with asyncio.timeout(PreparedCall(call, self.settings).read_timeout_s):
                outcome = await asyncio.shield(self._exchange(call))
        except TimeoutError:
            raise NoResponseError("timed out") from None
        if isinstance(outcome, ApiError):
            raise outcome
        return outcome

    async def _exchange(self, call: ApiCall[Any]) -> Any:
        await self._hang()
        try:
            response = await super().send(call)
        except ApiError as error:
            return error
        if await self._pass_step() and not self._hangs:
            return NoResponseError("EOF")
        await self._hang()
        return response

    async def _pass_step(self) -> bool:
        self.steps += 1
        if is_met := self.steps == self._step and now() < self.fault_at:
            await asyncio.sleep(self.fault_at - now() + 0.001)
        return is_met

    async def _hang(self) -> None:
        if self._hangs and self.fault_at <= now() < self.healed_at:
            await asyncio.sleep(self.healed_at - now())


async def serve_one_term(app: Application, client: AsyncClient, limit: int) -> None:
    """The loop of the guide. A limit of 0 stands for an election."""
    while True:
        block = client.lock(app.name, limit=limit) if limit else client.leadership(app.name, "a")
        with suppress(LockLostError):
            async with block as term:
                began = now()
                try:
                    await asyncio.sleep(3.5)
                    if now() > app.fault_at and client is app:
                        await asyncio.sleep(app.healed_at - now())
                finally:
                    app.terms.append((began, now(), term.fencing_token))
            return


async def hold(app: Application, limit: int) -> None:
    await serve_one_term(app, app, limit)


async def hold_with_timeout(app: Application) -> None:
    began = now()
    with suppress(ApiError):
        async with app.lock(app.name, timeout_s=10):
            pass
    assert now() - began < 30


async def register(app: Application) -> None:
    async with app.registration(app.name, port=80, fail_fast=False):
        assert now() < app.fault_at + 21
        await asyncio.sleep(5.5)
        if now() > app.fault_at:
            await asyncio.sleep(max(app.healed_at - now(), 0) + 20)
            assert await app.health.service(app.name, passing=True)
        ended = max(now(), app.fault_at)
    assert now() - ended < 6


async def watch(app: Application) -> None:
    async for value in app.watch(calls.kv.text("watched")):
        if value == "during":
            return


type Recipe = Callable[[Application], Awaitable[None]]
LIMITS = {"election": 0, "lock": 1, "semaphore": 2}
RECIPES: dict[str, Recipe] = {
    **{name: partial(hold, limit=limit) for name, limit in LIMITS.items()},
    "timeout": hold_with_timeout,
    "registration": register,
    "watch": watch,
}
IN_CI = {("election", "leaves"), ("timeout", "hangs"), ("registration", "absent")}
CASES = [
    pytest.param(*case, marks=pytest.mark.ci if case in IN_CI else pytest.mark.nightly)
    for case in ((recipe, fault) for recipe in RECIPES for fault in OUTAGES_S)
]


@pytest.fixture(autouse=True)
def surroundings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("proconsul.client.asynchronous.monotonic", now)
    monkeypatch.setattr(tempfile, "gettempdir", lambda: str(tmp_path))


def start(federation: Federation, recipe: str, fault: str, steps: range) -> dict[Application, Any]:
    """Runs an application for each step until the time of the fault. Returns their tasks."""
    fault_at = federation.network.kernel.now + FAULT_AT_S
    apps = [Application(step, fault, fault_at, federation.token) for step in steps]
    tasks = {app: federation["c1"].spawn(RECIPES[recipe](app)) for app in apps}
    federation.sleep(1)
    federation["s1"].put("/v1/kv/watched", str(fault_at).encode())
    federation.sleep(fault_at - federation.network.kernel.now)
    return tasks


@pytest.mark.parametrize(("recipe", "fault"), CASES)
@starts_from(server_and_client)
def test_a_recipe_outlasts_the_fault_and_leaves_nothing_behind(
    federation: Federation, recipe: str, fault: str
) -> None:
    s1, c1 = federation.machines.values()
    (undisturbed,) = start(federation, recipe, fault, range(1))
    assert undisturbed.steps >= 4
    apps = start(federation, recipe, fault, range(1, undisturbed.steps + 1))
    assert all(app.steps >= step for step, app in enumerate(apps, 1))
    assert not any(task.done() for task in list(apps.values())[:4])
    tasks = list(apps.values())
    if fault not in HANGS:
        c1.stop("agent")
    if recipe in LIMITS:
        rival = AsyncClient("127.0.0.1:8500", token=federation.token, keep_alive=False)
        tasks += [s1.spawn(serve_one_term(app, rival, LIMITS[recipe])) for app in apps]
    s1.put("/v1/kv/watched", b"during")
    federation.sleep(OUTAGES_S[fault])
    if fault == "leaves":
        s1.run("force-leave c1")
    c1.start("agent")

    federation.until(lambda: all(task.done() for task in tasks))
    for task in tasks:
        task.result()
    for app in apps if recipe in ("election", "lock") else ():
        assert len(app.terms) >= 2
        for (_, ended, token), (began, _, next_token) in pairwise(sorted(app.terms)):
            assert ended <= began
            assert token < next_token
    federation.until(lambda: not (s1.get("/v1/session/list") or c1.get("/v1/agent/services")), 150)
    # The list of a semaphore stays if its last holder cannot reach the agent.
    allowed = {f"{app.name}/.lock" for app in apps if recipe == "semaphore"}
    assert set(s1.get("/v1/kv/?keys")) - allowed == {"watched"}


@starts_from(server_and_client)
def test_the_end_of_a_lock_deletes_no_data_that_replaced_its_key(federation: Federation) -> None:
    async def overwrite(key: str, work_s: float) -> str | None:
        client = AsyncClient("127.0.0.1:8500", token=federation.token, keep_alive=False)
        with suppress(LockLostError):
            async with client.leadership(key, "a"):
                await client.kv.put(key, "data")
                await asyncio.sleep(work_s)
        return await client.kv.text(key)

    tasks = [federation["c1"].spawn(overwrite(f"k{work_s}", work_s)) for work_s in (0, 5)]
    federation.until(lambda: all(task.done() for task in tasks))
    assert [task.result() for task in tasks] == ["data", "data"]
