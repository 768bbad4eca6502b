"""Profiles of this process for `go tool pprof`. The caller decides who may have them."""

import asyncio
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping

from proconsul.net.http import Response
from proconsul.net.http.message import text_response
from proconsul.telemetry import profiling
from proconsul.wire.pprof import Stack, encode_profile

SECONDS = 30
SECONDS_MAX = 300
HEAP_FRESH_S = 2.0
"""A heap profile is reused for this long, since a token that only reads can request it."""
_BINARY = b"Content-Type: application/octet-stream\r\n"
_INDEX = """profile    CPU time by stack, of ?seconds=30
heap       memory by type
goroutine  the tasks of the event loop; as text with ?debug=1
cmdline    how this agent was started
"""


class Profiler:
    """Answers the requests below `/debug/pprof/`."""

    def __init__(self) -> None:
        self.is_busy = False
        """True while a CPU profile is being taken."""
        self._heap: Mapping[Stack, tuple[int, int]] = {}
        self._heap_expires = 0.0

    async def serve(self, name: str, option: Callable[[str], str]) -> Response:
        """Returns the profile `name`. `option` returns a parameter of the URL, or ""."""
        match name:
            case "":
                return text_response(200, _INDEX)
            case "cmdline":
                return text_response(200, "\0".join(sys.argv[:2]))  # the rest may hold secrets
            case "profile":
                return await self._cpu(option("seconds") or str(SECONDS))
            case "heap" | "allocs":
                found = self._heap_samples()
                return _profile((("inuse_objects", "count"), ("inuse_space", "bytes")), found)
            case "goroutine":
                return _tasks(option("debug"))
            case "symbol":
                return text_response(200, "num_symbols: 0\n")
            case "trace":
                # `consul debug` requests a trace with each profile, and gives up if that is refused.
                return text_response(
                    200, "There are no execution traces of this agent: see its profile.\n"
                )
            case _:
                return text_response(404, "Unknown profile\n")

    def _heap_samples(self) -> Mapping[Stack, tuple[int, int]]:
        if time.monotonic() >= self._heap_expires:
            self._heap = profiling.heap_samples()
            self._heap_expires = time.monotonic() + HEAP_FRESH_S
        return self._heap

    async def _cpu(self, raw: str) -> Response:
        """Runs a CPU profile, one at a time. It ends with the request, also if the client disconnects."""
        if not raw.isdecimal() or not 0 < int(raw) <= SECONDS_MAX:
            return text_response(400, f"seconds must be a number from 1 to {SECONDS_MAX}")
        if self.is_busy:
            return text_response(
                500, "Could not enable CPU profiling: cpu profiling already in use"
            )
        self.is_busy = True
        stop = threading.Event()
        began = time.monotonic_ns()
        try:
            found = await asyncio.to_thread(profiling.cpu_samples, int(raw), stop)
        finally:
            stop.set()
            self.is_busy = False
        kinds = (("samples", "count"), ("cpu", "nanoseconds"))
        period_ns = int(profiling.PERIOD_S * 1e9)
        return _profile(kinds, found, time.monotonic_ns() - began, period_ns)


def _tasks(debug: str) -> Response:
    if debug in {"", "0"}:
        counts = Counter(stack for _, stack in profiling.tasks())
        return _profile(
            (("goroutine", "count"),), {stack: (count,) for stack, count in counts.items()}
        )
    tasks = [
        f"\n{name}\n"
        + "".join(f"\t{frame.function} {frame.file}:{frame.line}\n" for frame in stack)
        for name, stack in profiling.tasks()
    ]
    return text_response(200, f"{len(tasks)} tasks\n" + "".join(tasks))


def _profile(
    kinds: tuple[tuple[str, str], ...],
    samples: Mapping[Stack, tuple[int, ...]],
    duration_ns: int = 0,
    period: int = 1,
) -> Response:
    body = encode_profile(
        kinds, samples, unix_ns=time.time_ns(), duration_ns=duration_ns, period=period
    )
    return Response(200, body, _BINARY)
