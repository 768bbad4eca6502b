"""A program that forks within each recipe of the Python client. It fails if a child harms its parent."""

import asyncio
import gc
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from proconsul.client import ApiCall, AsyncClient, Client, HeldLock, calls

PARENT = os.getpid()
RECIPES: dict[str, Callable[[Any], Any]] = {
    "lock": lambda client: client.lock("job"),
    "semaphore": lambda client: client.lock("job", limit=2),
    "election": lambda client: client.leadership("job", "parent"),
    "registration": lambda client: client.registration("web", port=80),
}


def use(client: Client) -> None:
    with client.registration("web", port=80), client.lock("child", timeout_s=60):
        next(client.watch(calls.kv.get("job")))


ENDINGS: dict[str, Callable[[Client], object]] = {
    "returns": lambda _: None,
    "exits": lambda _: sys.exit(),
    "closes": Client.close,
    "uses": use,
}


def state() -> list[Any]:
    with Client() as client:
        reads = (calls.kv.list("job"), calls.session.list(), calls.agent.services())
        return [client.send(read).json() for read in reads]


def is_child() -> bool:
    """Forks. The parent returns after the child has succeeded."""
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
    return not child


@contextmanager
def end_of_child() -> Iterator[None]:
    status = 0
    try:
        yield
    except Exception:
        traceback.print_exc()
        status = 1
        raise
    finally:
        if os.getpid() != PARENT:
            gc.collect()
            os._exit(status)


def check_not_inherited(held: object) -> None:
    if isinstance(held, HeldLock):
        assert held.lost.wait(0)
        assert not held.is_held


def fork_within_block(recipe: str, ending: str) -> None:
    with end_of_child(), Client() as client, RECIPES[recipe](client) as held:
        watch = client.watch(calls.kv.text("watched"))
        next(watch)
        before = state()
        if is_child():
            check_not_inherited(held)
            ENDINGS[ending](client)
            return
        assert any(before)
        assert state() == before
        client.kv.put("watched", recipe + ending)
        assert next(watch) == recipe + ending


class ForkingClient(Client):
    """Forks after each request of the main thread, as a signal handler may. The child exits."""

    def send(self, call: ApiCall[Any]) -> Any:
        response = super().send(call)
        if os.getpid() == PARENT and threading.current_thread() is threading.main_thread():
            before = state()
            if is_child():
                sys.exit()
            assert state() == before
        return response


def fork_at_each_step(recipe: str) -> None:
    with end_of_child(), ForkingClient() as client, RECIPES[recipe](client):
        pass


async def fork_within_task(recipe: str) -> None:
    """The child runs a loop of its own, as with `multiprocessing`."""
    async with AsyncClient(timeout_s=20) as client, RECIPES[recipe](client) as held:
        await asyncio.gather(*(client.kv.get("job") for _ in range(3)))
        before = state()
        if is_child():
            with end_of_child():
                asyncio.run(client.kv.get("job"))
                asyncio.run(client.aclose())
                check_not_inherited(held)
        await client.kv.put("watched", recipe)
        assert state() == before


def main() -> None:
    for recipe in RECIPES:
        for ending in ENDINGS:
            fork_within_block(recipe, ending)
        fork_at_each_step(recipe)
        asyncio.run(fork_within_task(recipe))
        assert not any(state()), recipe


if __name__ == "__main__":
    main()
