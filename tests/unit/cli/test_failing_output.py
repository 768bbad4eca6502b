"""A command whose output cannot be written ends with status 1, and without a traceback."""

import os
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.ci,
    pytest.mark.parametrize("command", [["version"], ["kv", "get", "-help"]], ids=" ".join),
]


def run(command: list[str], output: int) -> tuple[int, str]:
    buffered = os.environ | {"PYTHONUNBUFFERED": ""}
    result = subprocess.run(
        [sys.executable, "-m", "proconsul", *command],
        stdout=output,
        stderr=subprocess.PIPE,
        env=buffered,
        text=True,
        check=False,
    )
    return result.returncode, result.stderr


def test_a_full_disk_is_named(command: list[str]) -> None:
    with open("/dev/full", "wb") as full:
        result = run(command, full.fileno())
    assert result == (1, "Error writing the output: No space left on device\n")


def test_a_closed_pipe_needs_no_message(command: list[str]) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb"):
        assert run(command, writing) == (1, "")
