"""Long log lines and errors are cut, and long bodies reach the handlers of watches complete."""

import asyncio
import logging
from contextlib import closing
from unittest.mock import Mock

import pytest

from proconsul.agent.checks.network import http_probe
from proconsul.domain.catalog.validate import check_node_meta
from proconsul.interfaces.http.request_log import REASON_CHARS_MAX, failed_request
from proconsul.net.http import Request
from proconsul.telemetry import logs

log = logging.getLogger("proconsul.costly")


def _logged(token: str, reason: str) -> str:
    request = Request("GET", b"/", ("1.1.1.1", 1))
    request.headers = {b"x-consul-token": token.encode()}
    return failed_request(request, reason)


def test_a_long_error_is_cut_before_tokens_are_hidden_in_it() -> None:
    line = _logged("z", "z" * 1_000_000)
    assert line.count("<hidden>") == REASON_CHARS_MAX
    assert line.endswith('... (1000000 characters)"')


@pytest.mark.parametrize("before", range(REASON_CHARS_MAX - 7, REASON_CHARS_MAX + 2))
def test_the_cut_leaves_no_part_of_a_token(before: int) -> None:
    assert "Z" not in _logged("ZYXWVU", "-" * before + "ZYXWVU" + "-" * 100)


def test_an_error_quotes_only_the_beginning_of_a_huge_value() -> None:
    assert len(str(check_node_meta({"k": "v" * 1_000_000}))) < 66_000
    assert f"'{'v' * 600}'" in str(check_node_meta({"k": "v" * 600}))


def test_a_monitor_gets_its_backlog_in_batches() -> None:
    wake = Mock()
    with closing(logs.Monitor("debug", as_json=False, wake=wake)) as monitor:
        for _ in range(100):
            log.debug("x" * 8000)
        taken = list(iter(monitor.take, ""))
    assert "".join(taken).count("\n") == 100
    assert max(map(len, taken)) < 2 * logs.TAKEN_CHARS
    assert wake.call_count == len(taken)


def test_escapes_count_towards_the_length_of_a_line() -> None:
    record = log.makeRecord(log.name, logging.INFO, "", 0, "\U000e0001" * 8000, (), None)
    assert len(logs.TextFormatter().format(record)) < logs.LINE_CHARS_MAX + 100


async def test_a_handler_gets_a_body_that_is_sent_in_chunks() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        status = 200 if b"Content-Length: 6\r\n" in head else 400
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 6\r\n\r\n" % status)
        writer.write(await reader.readexactly(6))
        writer.close()

    async with await asyncio.start_server(echo, "127.0.0.1") as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        response = await http_probe(url, method="POST", body=[b"ab", b"", b"cd", b"ef"])
    assert (response.status, bytes(response.body)) == (200, b"abcdef")
