"""Shortens the start and the end of the commands that scripts run often, which take longer than their work.

It changes the whole process, so it is not for programs that merely use the client.
"""

import atexit
import os
import sys
from collections.abc import Callable
from contextlib import suppress

lazy from proconsul.runtime.lean_modules import import_without

_NAMES = (
    "acl policy ", "acl role ", "acl token ", "catalog ", "config delete ", "config list ", "config read ",
    "config write ", "intention ", "kv ", "members ", "operator raft list-peers ", "validate ",
)  # fmt: skip
"""A command must not be here if it drops root and then cannot read modules, if it runs so long that an
upgrade can replace them, or if it leaves files for the interpreter to close."""


def is_short(args: list[str]) -> bool:
    """Returns True if `run_short` may run this command line."""
    return f"{' '.join(args[:3])} ".startswith(_NAMES)


def run_short(run: Callable[[], int]) -> int:
    """Returns the status of `run`, with which the process must then end.

    All imports become lazy, also those within libraries. At exit, the modules are not freed one by one,
    which saves 5% of the time. Threads are still joined, and exit handlers from `run` are still called.
    """
    sys.set_lazy_imports("all")
    status: int | None = None

    def end_process() -> None:
        # coverage.py has an earlier handler, which would run after this one.
        if status is not None and "coverage" not in sys.modules:
            with suppress(OSError, ValueError):  # the interpreter reports these in its usual way
                sys.stdout.flush()
                sys.stderr.flush()
                os._exit(status)

    atexit.register(end_process)
    status = run()
    return status


def load_http_client() -> None:
    """In a short command, imports `http.client` as if Python had no `ssl`, which saves 7% of the time.

    Our client imports `ssl` itself if a connection needs TLS. But `HTTPSConnection` stays undefined, so no
    short command may use `urllib.request` or a library that builds on `http.client`. A test checks that.
    """
    if sys.get_lazy_imports() == "all":
        import_without("http.client", "ssl")
