"""A bounded fuzz run over every decoder of bytes from outside (`fuzz_targets`).

Only the declared errors may escape, and neither time nor memory may run away. The run is the same
every time; `make explore NAME=decoders SECONDS=60` goes on with random seeds, which it prints:

    FUZZ_SECONDS   of all decoders together; without it each gets a fixed number of inputs
    FUZZ_SEED      the first seed, to repeat a failure
"""

import contextlib
import gc
import logging
import os
import random
import time
import tracemalloc
import zlib
from collections.abc import Iterator

import pytest

from tests.property.fuzz_inputs import Target, inputs
from tests.property.fuzz_targets import structs_of_domain, targets
from tests.support.durations import assert_brief

INPUTS = 500
CPU_S_MAX = 1.0
"""For one input of at most 64 KiB, of a process that traces its memory."""
PEAK_BYTES_MAX = 64 << 20
_TARGETS = targets()
_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0")) / len(_TARGETS)


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Complaints about noise are right, and cost more than what they are about."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.timeout(900 + 2 * _SECONDS)
@pytest.mark.parametrize("target", _TARGETS, ids=lambda target: target.name)
@pytest.mark.nightly
def test_hostile_bytes(target: Target) -> None:
    tracemalloc.start()
    try:
        _run(target, int(INPUTS * target.weight))
    finally:
        tracemalloc.stop()
        gc.collect()  # complaints of finalizers belong to this decoder, not to the next


def _run(target: Target, count: int) -> None:
    if not _SECONDS:
        _fuzz(target, count, seed=zlib.crc32(target.name.encode()))
        return
    deadline = time.monotonic() + _SECONDS
    seed = int(os.environ.get("FUZZ_SEED") or random.SystemRandom().randrange(1 << 32))
    while time.monotonic() < deadline:
        print(f"FUZZ_SEED={seed} {target.name}")
        _fuzz(target, count, seed)
        seed += 1


def _fuzz(target: Target, count: int, seed: int) -> None:
    for data in inputs(target.samples, count, seed):
        tracemalloc.reset_peak()
        before = tracemalloc.get_traced_memory()[0]
        started = time.thread_time()
        try:
            target.run(data)
        except target.errors:
            pass
        except Exception as error:  # noqa: BLE001 - that is what is sought
            pytest.fail(f"seed {seed}, {_shown(data)}: {type(error).__name__}: {error!s:.300}")
        took = time.thread_time() - started
        peak = tracemalloc.get_traced_memory()[1] - before
        if took >= CPU_S_MAX:
            print(f"seed {seed}: {took:.1f} s for {_shown(data)}")
            assert_brief(lambda data=data: _time_of(target, data), CPU_S_MAX)  # type: ignore[misc]
        assert peak < PEAK_BYTES_MAX, f"seed {seed}: {peak >> 20} MiB for {_shown(data)}"


def _time_of(target: Target, data: bytes) -> float:
    """Processor time of this thread for one more run."""
    started = time.thread_time()
    with contextlib.suppress(*target.errors):
        target.run(data)
    return time.thread_time() - started


def _shown(data: bytes) -> str:
    return f"{len(data)} bytes {data[:600].hex()}"


def test_samples_are_valid() -> None:
    """Mutating what is refused anyway would test little."""
    for target in _TARGETS:
        accepted = 0
        for sample in target.samples:
            try:
                target.run(sample)
                accepted += 1
            except target.errors:
                pass
        assert accepted, target.name


def test_the_table_has_every_struct() -> None:
    assert len(structs_of_domain()) > 40
