"""The event loop and the worker decode the same types."""

import subprocess
import sys

import pytest

RACE = """
import sys, threading, msgspec
from proconsul.domain.base import decode

sys.setswitchinterval(1e-6)
data = msgspec.msgpack.encode({"inner": {"numbers": [1]}})
for _ in range(500):
    inner = msgspec.defstruct("Inner", [("numbers", "list[int]")])
    outer, start = msgspec.defstruct("Outer", [("inner", inner)]), threading.Barrier(4)
    threads = [threading.Thread(target=lambda: (start.wait(), decode(data, outer))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
"""


@pytest.mark.ci
def test_threads_that_decode_a_type_for_the_first_time_do_not_crash_the_process() -> None:
    done = subprocess.run([sys.executable, "-c", RACE], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
