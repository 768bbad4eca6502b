"""Structured logs in Consul's layout, as text or JSON.

Loggers are named `proconsul.<subsystem>` and shown as `agent.<subsystem>`, like Consul's. A message is one
line. Control characters are escaped, so that a peer cannot forge lines. A traceback follows only for a fault
of ours, and not when the machine has run out of space or of file descriptors.
"""

import json
import logging
import math
import re
import sys
import time
from collections import deque
from collections.abc import Callable
from typing import TextIO, override

from proconsul.runtime import systemd
from proconsul.settings.telemetry import Logging
from proconsul.telemetry.log_outputs import LogFile, Syslog, SystemdJournal
from proconsul.util.exhaustion import exhaustion_in
from proconsul.util.throttle import LogDeduplicator, Throttle

TRACE = 5
"""Below DEBUG, as in hclog."""

_LEVELS = {"TRACE": TRACE, "DEBUG": 10, "INFO": 20, "WARN": 30, "ERR": 40, "ERROR": 40}
_NAMES = {TRACE: "TRACE", 10: "DEBUG", 20: "INFO", 30: "WARN", 40: "ERROR", 50: "ERROR"}
MONITOR_LINES_MAX = 512
TAKEN_CHARS = 32 * 1024
"""`Monitor.take` returns about this many characters, because the backlog may have megabytes."""
LINES_MAX = 50
LINE_CHARS_MAX = 8192
MESSAGES_MAX = 1024
_VOLATILE = re.compile(
    r"(?<=[\d\]]):\d{4,5}\b"  # ports of clients
    r"|\b\d+(?:\.\d+)? ?(?:ms|s)\b"
    r"|\b(?:index|term|attempt)[ =]\d+"
)
"""The parts in which repetitions of the same message differ."""
_SUPPRESSED = "suppressed"
"""Attribute of a record: how many similar ones were not written since the last; None if it is not written."""

# Attributes of a record: its message, and its lines by format. They are made once for all outputs.
_TEXT = "full_text"
_LINES = "monitor_lines"

_VOLATILE_CHARS_MAX = 1024
"""The rest of a message is compared as it is, because searching it would take milliseconds."""
FILE_AGE_S = 24 * 3600.0


def _subsystem(name: str) -> str:
    head, _, rest = name.partition(".")
    if head != "proconsul":
        return f"agent.{name}"
    rest = rest.removeprefix("agent").removeprefix(".")
    return f"agent.{rest}" if rest else "agent"


def _stamp(created: float) -> str:
    base = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(created))
    return f"{base}.{int(created % 1 * 1000):03d}Z"


def _one_line(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _with_text(argument: object) -> object:
    """Returns the argument, or the type of an error without a message, such as asyncio's timeouts."""
    if isinstance(argument, BaseException) and not str(argument):
        return "timeout" if isinstance(argument, TimeoutError) else type(argument).__name__
    return argument


def _text(record: logging.LogRecord) -> str:
    """Returns the message. Errors without one are replaced in the record itself, for all its handlers."""
    text: str | None = getattr(record, _TEXT, None)
    if text is None:
        if isinstance(record.args, tuple):
            record.args = tuple(_with_text(argument) for argument in record.args)
        text = record.getMessage()
        setattr(record, _TEXT, text)
    return text


def _message(record: logging.LogRecord, escape: Callable[[str], str] = str) -> str:
    """Returns the message, cut both before and after `escape`, which may make it ten times as long."""
    whole = _text(record)
    text = escape(whole[:LINE_CHARS_MAX])
    if max(len(whole), len(text)) > LINE_CHARS_MAX:
        text = f"{text[:LINE_CHARS_MAX]}... ({len(whole)} characters)"
    suppressed = getattr(record, _SUPPRESSED, 0)
    return f"{text} ({suppressed} more like this were not logged)" if suppressed else text


def _identity(record: logging.LogRecord) -> int:
    """Returns a value that is equal for repetitions of a message."""
    error = record.exc_info[1] if record.exc_info else None
    text = _text(record)[:LINE_CHARS_MAX]
    text = _VOLATILE.sub("#", text[:_VOLATILE_CHARS_MAX]) + text[_VOLATILE_CHARS_MAX:]
    return hash((record.pathname, record.lineno, text, repr(error)))


class _RateLimitFilter(logging.Filter):
    """Lets each place in the code write `LINES_MAX` lines in ten seconds. DEBUG and TRACE have no limit.

    A warning or an error that recurs is written ever less often. The next line says how many were omitted.
    That starts afresh after a line of INFO from the same module. It may have reported a recovery, which must
    not remain the last word.

    Packets and requests from outside can cause most lines, each with different values. They must not fill a
    disk, nor cost more than the work that they report.
    """

    def __init__(self) -> None:
        super().__init__()
        self._places: dict[tuple[str, int], Throttle] = {}
        self._informed_at: dict[str, float] = {}
        """When each module last logged at the level INFO."""
        self._repeats = LogDeduplicator(MESSAGES_MAX)

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno < logging.INFO:
            return True
        if not hasattr(record, _SUPPRESSED):  # otherwise, another output has already decided
            setattr(record, _SUPPRESSED, self._suppressed(record, time.monotonic()))
        return getattr(record, _SUPPRESSED) is not None

    def reset(self) -> None:
        """Forgets earlier messages, because a new output must also get those that the others have written."""
        self._repeats = LogDeduplicator(MESSAGES_MAX)

    def _suppressed(self, record: logging.LogRecord, now: float) -> int | None:
        repeated: int | None = 0
        if record.levelno < logging.WARNING:
            self._informed_at[record.pathname] = now
        else:
            informed_at = self._informed_at.get(record.pathname, -math.inf)
            repeated = self._repeats.take(_identity(record), now, informed_at)
        if repeated is None:
            return None
        place = (record.pathname, record.lineno)
        others = self._places.setdefault(place, Throttle(LINES_MAX)).take(now)
        return None if others is None else others + repeated


class TextFormatter(logging.Formatter):
    """Formats lines like `2020-01-31T12:00:00.000Z [INFO]  agent.server: message`."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        level = f"[{_NAMES.get(record.levelno, record.levelname)}]".ljust(7)
        message = _message(record, _one_line)
        line = f"{_stamp(record.created)} {level} {_subsystem(record.name)}: {message}"
        if not record.exc_info:
            return line
        if shortage := exhaustion_in(record.exc_info[1]):
            return f"{line}: {_one_line(str(shortage))}"
        return f"{line}\n{self.formatException(record.exc_info)}"


class JsonFormatter(logging.Formatter):
    """Formats one object per line with hclog's keys (`@level`, `@message`, `@module`, `@timestamp`)."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "@level": _NAMES.get(record.levelno, record.levelname).lower(),
            "@message": _message(record),
            "@module": _subsystem(record.name),
            "@timestamp": _stamp(record.created),
        }
        if record.exc_info:
            shortage = exhaustion_in(record.exc_info[1])
            entry["error"] = str(shortage or self.formatException(record.exc_info))
        return json.dumps(entry)


def setup(settings: Logging, stream: TextIO | None = None) -> None:
    """Writes the lines of all `proconsul` loggers to `stream`, a file and syslog. Raises `ConfigError`."""
    logging.addLevelName(TRACE, "TRACE")
    formatter = JsonFormatter() if settings.json else TextFormatter()
    stream = stream or sys.stdout
    handlers: list[logging.Handler] = [
        SystemdJournal(stream) if systemd.is_journal(stream) else logging.StreamHandler(stream)
    ]
    if settings.file:
        handlers.append(
            LogFile(
                settings.file,
                bytes_max=settings.rotate_bytes,
                age_s_max=settings.rotate_duration_s or FILE_AGE_S,
                archives_max=settings.rotate_max_files,
            )
        )
    if settings.enable_syslog:
        handlers.append(Syslog(settings.syslog_facility))
    root = logging.getLogger("proconsul")
    for old in root.handlers[:]:
        if old not in _monitors:
            root.removeHandler(old)
            old.close()
    _outputs[:] = handlers
    _rate_limit.reset()
    for handler in handlers:
        handler.setFormatter(formatter)
        handler.addFilter(_rate_limit)
        root.addHandler(handler)
    root.propagate = False
    set_level(settings.level)


def set_level(level: str) -> None:
    """Changes the level of a running process (`log_level` can be reloaded)."""
    for handler in _outputs:
        handler.setLevel(_LEVELS[level.upper()])
    _update_logger_level()


def is_level(text: str) -> bool:
    """Returns True if there is such a level, in upper or lower case."""
    return text.upper() in _LEVELS


class Monitor(logging.Handler):
    """Collects new log lines with its own level. Call `close` at the end.

    A slow reader loses lines and never delays the code that logs.
    """

    def __init__(self, level: str, *, as_json: bool, wake: Callable[[], None]) -> None:
        """`wake` is called, on any thread, when the first new line is there."""
        super().__init__(_LEVELS[level.upper()])
        self.setFormatter(JsonFormatter() if as_json else TextFormatter())
        self.addFilter(_rate_limit)
        self._lines: deque[str] = deque()
        self._wake = wake
        self.dropped = 0
        """The number of lines that the reader lost."""
        _monitors.append(self)
        _rate_limit.reset()
        logging.getLogger("proconsul").addHandler(self)
        _update_logger_level()

    @override
    def emit(self, record: logging.LogRecord) -> None:
        if len(self._lines) >= MONITOR_LINES_MAX:
            self.dropped += 1
            return
        lines = vars(record).setdefault(_LINES, {})
        form = type(self.formatter)
        if form not in lines:
            lines[form] = self.format(record) + "\n"
        self._lines.append(lines[form])
        if len(self._lines) == 1:
            self._wake()

    def take(self) -> str:
        """Returns the oldest lines; "" if there are none. If some remain, `wake` is called again."""
        taken: list[str] = []
        chars = 0
        self.acquire()  # `emit` runs under this lock, and must see whether its line is the first
        while self._lines and chars < TAKEN_CHARS:
            taken.append(self._lines.popleft())
            chars += len(taken[-1])
        has_more = bool(self._lines)
        self.release()
        if has_more:
            self._wake()
        return "".join(taken)

    @override
    def close(self) -> None:
        if self in _monitors:
            _monitors.remove(self)
            logging.getLogger("proconsul").removeHandler(self)
            _update_logger_level()
        super().close()


_rate_limit = _RateLimitFilter()
_outputs: list[logging.Handler] = []
_monitors: list[Monitor] = []


def _update_logger_level() -> None:
    """Sets the logger to the lowest level of all outputs. Each of them filters by its own level, too."""
    levels = [handler.level for handler in (*_outputs, *_monitors)]
    logging.getLogger("proconsul").setLevel(min(levels, default=logging.INFO))
