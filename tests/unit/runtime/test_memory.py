"""Freed memory goes back to the system."""

import ctypes

import pytest

from proconsul.runtime.memory import TRIM_BYTES_MIN, Trimmer, system_heap
from proconsul.telemetry.runtime_metrics import resident_bytes

MB = 1 << 20


class FakeHeap:
    def __init__(self) -> None:
        self.free = 8 * MB
        self.trims = 0

    def free_bytes(self) -> int:
        return self.free

    def trim(self) -> None:
        self.trims += 1


async def test_the_heap_is_trimmed_when_much_has_become_free_and_not_again() -> None:
    assert TRIM_BYTES_MIN == 16 * MB
    heap = FakeHeap()
    trimmer = Trimmer(heap, lambda: 0)
    seen = []
    for free in (8, 20, 30, 30, 40, 2, 20, 17, 60):
        heap.free = free * MB
        seen.append(await trimmer.trim_if_needed())
    assert seen == [False, False, True, False, False, False, True, False, True]
    assert heap.trims == 3


async def test_the_heap_is_trimmed_when_returned_memory_was_used_and_freed_between_two_looks() -> (
    None
):
    heap = FakeHeap()
    resident = [50 * MB]
    heap.free = 300 * MB
    trimmer = Trimmer(heap, lambda: resident[0])
    assert not await trimmer.trim_if_needed()
    resident[0] = 350 * MB
    assert await trimmer.trim_if_needed()
    assert not await trimmer.trim_if_needed()


async def test_without_glibc_nothing_happens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ctypes, "CDLL", lambda name: object())
    assert system_heap() is None
    assert await Trimmer(None, lambda: 0).trim_if_needed() is False


async def test_memory_that_is_freed_below_something_in_use_is_given_back() -> None:
    heap = system_heap()
    if heap is None:
        pytest.skip("the C library is not glibc 2.33 or newer")
    library = ctypes.CDLL(None)
    library.malloc.restype = ctypes.c_void_p
    library.malloc.argtypes = [ctypes.c_size_t]
    library.free.argtypes = [ctypes.c_void_p]
    blocks = [library.malloc(64 * 1024) for _ in range(1000)]
    trimmer = Trimmer(heap, lambda: 0)  # now, as what other tests left free may be in use again
    for block in blocks:
        ctypes.memset(block, 1, 64 * 1024)
    full = resident_bytes()
    for block in blocks[:-1]:
        library.free(block)
    assert await trimmer.trim_if_needed() is True
    left = resident_bytes()
    library.free(blocks[-1])
    assert full is not None
    assert left is not None
    assert full - left > 40 * MB
