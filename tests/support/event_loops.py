"""A pytest plugin that gives each `async def` test an event loop and a deadline.

AnyIO's plugin runs the tests, each on a new loop. That is uvloop, as in production, unless the test has
the mark `virtual_time` or `asyncio_loop`, or the decorator `on_both_loops`.
"""

import asyncio
import inspect
import warnings
from collections.abc import Callable, Generator, Iterator
from functools import wraps
from typing import Any

import pytest
import uvloop

from tests.support.virtual_time import VirtualTimeLoop

type LoopFactory = Callable[[], asyncio.AbstractEventLoop]


class CheckedUvloop(uvloop.Loop):
    """Records leaks and timeouts, on which uvloop would hang under pytest.

    They are not raised here, because AnyIO cannot run another test after a loop has failed to close.
    """

    def __init__(self) -> None:
        super().__init__()
        self.problems: list[str] = []

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Cancels all tasks when pytest-timeout fires, since uvloop only logs that exception."""
        super().call_exception_handler(context)
        if isinstance(error := context.get("exception"), pytest.fail.Exception):
            self.problems.append(str(error))
            for task in asyncio.all_tasks(self):
                task.cancel()

    def close(self) -> None:
        """If the warning about an open socket were an error, uvloop would wait for that socket."""
        with warnings.catch_warnings(record=True, action="always") as leaks:
            super().close()
        self.problems += [str(leak.message) for leak in leaks]


on_both_loops = pytest.mark.parametrize(
    "loop_factory", [asyncio.SelectorEventLoop, CheckedUvloop], ids=["asyncio", "uvloop"]
)


def pytest_configure(config: pytest.Config) -> None:
    for marker in (
        "virtual_time(deadline_s=None): runs on a loop whose clock jumps to the next timer when idle",
        "asyncio_loop: runs on the loop of the standard library instead of uvloop",
        "deadline(seconds): cancels an async test after this much real time",
    ):
        config.addinivalue_line("markers", marker)


@pytest.fixture
def loop_factory(request: pytest.FixtureRequest) -> LoopFactory:
    if request.node.get_closest_marker("virtual_time"):
        return VirtualTimeLoop
    if request.node.get_closest_marker("asyncio_loop"):
        return asyncio.SelectorEventLoop
    return CheckedUvloop


@pytest.fixture
def anyio_backend(loop_factory: LoopFactory) -> Iterator[tuple[str, dict[str, Any]]]:
    loops: list[asyncio.AbstractEventLoop] = []  # Hypothesis uses one for each example

    def new_loop() -> asyncio.AbstractEventLoop:
        loops.append(loop_factory())
        return loops[-1]

    yield "asyncio", {"loop_factory": new_loop}
    assert not [problem for loop in loops for problem in getattr(loop, "problems", ())]


def _deadline_s(item: pytest.Function) -> float | None:
    """Returns the test's deadline on the clock of its loop. The default expires before pytest-timeout."""
    if virtual := item.get_closest_marker("virtual_time"):
        return virtual.kwargs.get("deadline_s")
    if deadline := item.get_closest_marker("deadline"):
        return deadline.args[0]
    stated = item.get_closest_marker("timeout")
    timeout_s = stated.args[0] if stated else item.config.getoption("timeout")
    return 0.9 * float(item.config.getini("timeout") if timeout_s is None else timeout_s) or None


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Cancels a test at its deadline. Unlike pytest-timeout's signal, that shows where the test waited."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return (yield)

    @wraps(test)
    async def with_deadline(**fixtures: object) -> None:
        async with asyncio.timeout(_deadline_s(pyfuncitem)):
            await test(**fixtures)

    pyfuncitem.obj = with_deadline
    try:
        return (yield)
    finally:
        pyfuncitem.obj = test
