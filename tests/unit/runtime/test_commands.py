"""Commands: their output in chunks, their input, their end."""

import asyncio
import gc
import os
import signal
import time
from pathlib import Path

import pytest

from proconsul.runtime.subprocesses import CommandFailed, shell_command, start_command


async def output(script: str, stdin: bytes = b"", **environment: str) -> tuple[bytes, int]:
    command = await start_command(shell_command(script), stdin=stdin, environment=environment)
    async with asyncio.timeout(20), command:
        chunks = [chunk async for chunk in command.output(4096, 20.0, 20.0)]
        return b"".join(chunks), await command.status()


async def test_input_environment_and_status() -> None:
    script = "cat; echo $WORD >&2; exit 4"
    assert await output(script, b"in ", WORD="out") == (b"in out\n", 4)


async def test_a_command_that_is_over_before_its_input_was_written_is_no_fault(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def write(_writer: object, _data: bytes) -> None:
        """Fails like uvloop's transport of a process that has ended."""
        raise RuntimeError("unable to perform operation on it; the handler is closed")

    monkeypatch.setattr(asyncio.StreamWriter, "write", write)
    assert await output("exit 3", b"x") == (b"", 3)


async def test_input_that_a_command_does_not_read_leaves_no_error_in_the_loop() -> None:
    assert await output("exec <&-; sleep 0.1", bytes(1 << 20)) == (b"", 0)
    gc.collect()  # A future reports its exception when it is collected.


async def test_without_input_a_command_reads_its_end_immediately() -> None:
    assert await output("cat; echo over") == (b"over\n", 0)


async def test_a_command_that_cannot_be_started_is_an_error() -> None:
    with pytest.raises(CommandFailed, match="/no/such"):
        await start_command(["/no/such"])


async def test_the_end_of_the_block_kills_it_and_its_children(tmp_path: Path) -> None:
    async def leave() -> int:
        arguments = shell_command(f"echo $$ > {tmp_path}/pid; sleep 60 & wait")
        async with await start_command(arguments):
            async with asyncio.timeout(10):
                while not (tmp_path / "pid").exists() or not (tmp_path / "pid").read_text():  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            return int((tmp_path / "pid").read_text())

    group = await leave()
    deadline = time.monotonic() + 60
    while True:
        try:
            os.killpg(group, 0)
        except ProcessLookupError:
            return
        assert time.monotonic() < deadline, "a child outlived its command"
        await asyncio.sleep(0.01)


async def test_the_end_of_the_block_closes_a_pipe_that_a_child_still_holds() -> None:
    async def is_closed() -> bool:
        command = await start_command(shell_command("sleep 600 & echo $!"))
        async with asyncio.timeout(60), command:
            child = int(await command.read(100))
            await command.status()
        try:
            async with asyncio.timeout(20):
                return await command.read(100) == b""
        finally:
            os.kill(child, signal.SIGKILL)

    assert await is_closed()
