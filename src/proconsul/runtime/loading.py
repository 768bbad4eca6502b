"""Imports large modules on a thread, when they are first needed.

Most agents never need gRPC, X.509 or the reports about all datacenters, and each of them takes 10 MB.
Importing one on the event loop would hold it for 0.1 s or more. Small modules are simply imported where they
are used.
"""

from __future__ import annotations

import asyncio
import functools
import importlib
from concurrent.futures import Future
from threading import Thread
from types import ModuleType


async def load(name: str) -> ModuleType:
    """Returns the module `name`. After that, an `import` of it costs nothing. Raises `ImportError`."""
    module = _loading(name)
    try:
        return module.result() if module.done() else await asyncio.wrap_future(module)
    except Exception:
        _loading.cache_clear()  # the next caller tries again, since the cause may pass
        raise


@functools.cache
def _loading(name: str) -> Future[ModuleType]:
    """Begins the import. All callers share one thread, because each further one would slow the loop down."""
    module: Future[ModuleType] = Future()
    module.set_running_or_notify_cancel()  # so that no caller can cancel it for the others

    def run() -> None:
        try:
            module.set_result(importlib.import_module(name))
        except Exception as error:  # noqa: BLE001 - raised again in the callers
            module.set_exception(error)

    Thread(target=run, name=f"import {name}", daemon=True).start()
    return module
