"""A log line costs little more with many monitors than with one."""

import logging
from contextlib import ExitStack, closing
from unittest.mock import MagicMock, Mock

from proconsul.telemetry.logs import Monitor

log = logging.getLogger("proconsul.monitored")


def test_a_line_is_made_once_for_all_monitors_of_a_format() -> None:
    shown = Mock(return_value="text")
    argument = MagicMock(__str__=shown)
    with ExitStack() as stack:
        monitors = [
            stack.enter_context(closing(Monitor("info", as_json=number < 10, wake=Mock())))
            for number in range(20)
        ]
        log.handle(
            record := log.makeRecord(log.name, logging.ERROR, "", 0, "%s", (argument,), None)
        )
        lines = [monitor.take() for monitor in monitors]
    assert len({id(line) for line in lines}) == 2
    assert '"@message": "text"' in lines[0]
    assert lines[-1].endswith(f"{record.getMessage()}\n")
    assert shown.call_count < 10


def test_a_reader_is_woken_only_by_the_first_line_that_it_has_not_taken() -> None:
    wake = Mock()
    with closing(Monitor("debug", as_json=False, wake=wake)) as monitor:
        for wakes in (1, 2):
            log.debug("one")
            log.debug("two")
            assert wake.call_count == wakes
            assert monitor.take().count("\n") == 2
