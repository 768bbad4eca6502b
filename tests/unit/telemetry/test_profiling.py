"""Samples of the stacks of other threads."""

from __future__ import annotations

import asyncio
import gc
import threading
from types import FrameType

import pytest

from proconsul.telemetry import profiling
from proconsul.wire.pprof import Stack


async def test_no_garbage_is_collected_while_frames_of_other_threads_are_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Another thread could run during a collection, and its frames would then be freed memory."""
    stop = threading.Event()
    enabled: list[bool] = []
    stack_of = profiling._stack_of

    def noted(frame: FrameType) -> Stack:
        enabled.append(gc.isenabled())
        stop.set()
        return stack_of(frame)

    monkeypatch.setattr(profiling, "_stack_of", noted)
    await asyncio.to_thread(profiling.cpu_samples, 60, stop)
    assert set(enabled) == {False}
    assert gc.isenabled()
