"""Lets the helpers of in-memory fakes offer synchronous calls, such as `server.call` and `get(api, …)`.

It is not for the body of a test. A test that awaits anything is an `async def` itself.
"""

import asyncio
import contextvars
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any


def run_blocking[T](call: Coroutine[Any, Any, T]) -> T:
    """Returns the result of a call, which runs on a loop of its own.

    The loop of an async test stands still meanwhile, so the call must not depend on that test's tasks.
    """
    if asyncio._get_running_loop() is None:
        return asyncio.run(call)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(contextvars.copy_context().run, asyncio.run, call).result()
