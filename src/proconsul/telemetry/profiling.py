"""Measures where this process spends its time and memory, and what its tasks wait for."""

import asyncio
import gc
import sys
import threading
import time
from collections import Counter, defaultdict
from types import FrameType
from typing import Any

from proconsul.runtime import portable
from proconsul.telemetry.runtime_metrics import resident_bytes
from proconsul.wire.pprof import Frame, Stack

PERIOD_S = 0.01
DEPTH_MAX = 128


def cpu_samples(seconds: float, stop: threading.Event) -> dict[Stack, tuple[int, int]]:
    """Returns (samples, nanoseconds of CPU time) by stack, after `seconds` or once `stop` is set.

    Every thread except this one is sampled. A stack counts the CPU time that its thread has used since the
    last sample, so waiting costs nothing. Sampling needs the interpreter's lock, which a busy event loop
    releases in `select`. Up to a quarter of the time of earlier calls is therefore counted there.
    """
    found: defaultdict[Stack, list[int]] = defaultdict(lambda: [0, 0])
    used: dict[int, int] = {}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and not stop.is_set():
        stacks = _stacks()
        for thread in threading.enumerate():
            if thread.native_id is None:
                continue
            now_ns = portable.thread_cpu_ns(thread.native_id)
            spent_ns = now_ns - used.get(thread.native_id, now_ns)
            used[thread.native_id] = now_ns
            if spent_ns > 0 and (stack := stacks.get(thread.ident or 0)):
                entry = found[stack]
                entry[0] += 1
                entry[1] += spent_ns
        stop.wait(PERIOD_S)
    return {stack: (count, spent) for stack, (count, spent) in found.items()}


def _stacks() -> dict[int, Stack]:
    """Returns the stacks of all other threads, by their identifiers."""
    frames = sys._current_frames()  # noqa: SLF001 - documented for this purpose
    del frames[threading.get_ident()]  # this frame would form a cycle with `frames`
    return {ident: _stack_of(frame) for ident, frame in frames.items()}


def _stack_of(frame: FrameType | None) -> Stack:
    stack: list[Frame] = []
    while frame is not None and len(stack) < DEPTH_MAX:
        stack.append(_shown(frame))
        frame = frame.f_back
    return tuple(stack)


def _shown(frame: FrameType) -> Frame:
    code = frame.f_code
    module = frame.f_globals.get("__name__", "")
    return Frame(f"{module}.{code.co_qualname}", code.co_filename, frame.f_lineno or 0)


def heap_samples() -> dict[Stack, tuple[int, int]]:
    """Returns (objects, bytes) by type, and one entry for everything that the garbage collector ignores."""
    counts = Counter[type]()
    sizes = Counter[type]()
    for value in gc.get_objects():  # without the frozen ones
        kind = type(value)
        counts[kind] += 1
        sizes[kind] += sys.getsizeof(value, 0)
    found: dict[Stack, tuple[int, int]] = {}
    for kind, count in counts.items():
        module = str(kind.__module__)  # for some types, this is a descriptor
        frame = Frame(f"{module}.{kind.__qualname__}", module, 0)
        before = found.get((frame,), (0, 0))
        found[frame,] = before[0] + count, before[1] + sizes[kind]
    others = max(sys.getallocatedblocks() - counts.total(), 0)
    others_bytes = max((resident_bytes() or 0) - sizes.total(), 0)
    found[Frame("(not tracked by the garbage collector)", "", 0),] = others, others_bytes
    return found


def tasks() -> list[tuple[str, Stack]]:
    """Returns the name and the stack of each task on the running loop."""
    return [(task.get_name(), _waiting(task.get_coro())) for task in asyncio.all_tasks()]


def _waiting(awaited: Any) -> Stack:
    """Returns the frames of a coroutine and of everything it awaits, innermost first."""
    stack: list[Frame] = []
    while awaited is not None and len(stack) < DEPTH_MAX:
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None)
        if frame is not None:
            stack.append(_shown(frame))
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
    return tuple(reversed(stack))
