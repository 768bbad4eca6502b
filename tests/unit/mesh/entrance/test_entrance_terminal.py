"""What reaches the greeter of a person's typing, and of her browser's request."""

import asyncio

import pytest

from proconsul.mesh.entrance.greeter import SshGreeter
from proconsul.mesh.entrance.terminal import LINE_BYTES_MAX
from proconsul.mesh.entrance.visit import Terminal, Visitor
from tests.unit.mesh.entrance.entrance_support import entrance, is_echoed


@pytest.mark.parametrize("term_type", [None, "xterm"])
async def test_lines_are_edited_and_limited_and_the_end_of_input_keeps_her_tunnels(
    term_type: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = asyncio.Queue[str | None]()

    async def greet(_greeter: SshGreeter, _visitor: Visitor, terminal: Terminal) -> None:
        for _ in range(4):
            lines.put_nowait(await terminal.read_line())

    monkeypatch.setattr(SshGreeter, "greet", greet)
    async with entrance() as rig:
        session = await rig.enter()
        process = await session.create_process(term_type=term_type)
        process.stdin.write(f"lox\x7fgin\x1b\r\n{'a' * 2 * LINE_BYTES_MAX}\nlast")
        process.stdin.write_eof()
        assert [await lines.get() for _ in range(4)] == [
            "login",
            "a" * LINE_BYTES_MAX,
            "last",
            None,
        ]
        assert await is_echoed(await session.open_connection("plc", 502))
        assert not process.stdout.at_eof()


async def test_the_entrance_itself_answers_the_browser_of_a_person_who_signs_in() -> None:
    async with entrance() as rig:
        rig.change("carl", auth_method="company")
        reader, writer = await (await rig.enter()).open_connection("localhost", 8550)
        writer.write(b"GET /favicon.ico HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert (await reader.read()).startswith(b"HTTP/1.1 404")
    assert not rig.mesh.calls
    assert not rig.recorder.rows
