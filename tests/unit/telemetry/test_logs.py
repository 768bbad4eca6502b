import errno
import io
import json
import logging
import os
import re
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.settings.telemetry import Logging
from proconsul.telemetry import log_outputs, logs
from proconsul.util.errors import ConfigError
from proconsul.util.throttle import REPEAT_AFTER_S


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    root = logging.getLogger("proconsul")
    before = root.handlers[:], root.level, root.propagate
    root.handlers = []
    yield
    for handler in root.handlers:
        handler.close()
    root.handlers, root.level, root.propagate = before


def _log(*, as_json: bool = False) -> str:
    out = io.StringIO()
    logs.setup(Logging("info", json=as_json), stream=out)
    logging.getLogger("proconsul.serf.lan").warning("name=%s", "a\nb\x1b[0m\u2028\ud800é")
    logging.getLogger("proconsul.agent").info("hello")
    logging.getLogger("proconsul.agent").debug("not shown")
    return out.getvalue()


def test_text_is_consuls_layout_and_one_line_each() -> None:
    first, second = _log().splitlines()
    stamp = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"
    text = re.escape(r"name=a\nb\x1b[0m\u2028\ud800é")
    assert re.fullmatch(rf"{stamp} \[WARN\]  agent\.serf\.lan: {text}", first)
    assert re.fullmatch(rf"{stamp} \[INFO\]  agent: hello", second)


def test_subsystems_have_consuls_names() -> None:
    out = io.StringIO()
    logs.setup(Logging("info"), stream=out)
    logging.getLogger("proconsul.agent.manager").info("hello")
    assert " agent.manager: hello" in out.getvalue()


def test_json_has_hclogs_keys() -> None:
    first, second = map(json.loads, _log(as_json=True).splitlines())
    assert first["@module"] == "agent.serf.lan"
    assert first["@level"] == "warn"
    assert second == {
        "@level": "info",
        "@message": "hello",
        "@module": "agent",
        "@timestamp": second["@timestamp"],
    }


@pytest.mark.parametrize("as_json", [False, True])
def test_exceptions_are_shown(as_json: bool) -> None:
    out = io.StringIO()
    logs.setup(Logging("trace", json=as_json), stream=out)
    try:
        raise ValueError("why")
    except ValueError:
        logging.getLogger("other").info("not ours")
        logging.getLogger("proconsul.rpc").exception("failed")
    assert "ValueError: why" in out.getvalue()
    assert "not ours" not in out.getvalue()


def test_an_error_without_a_text_is_reported_by_its_kind() -> None:
    out = io.StringIO()
    logs.setup(Logging("info", json=False), stream=out)
    log = logging.getLogger("proconsul.dns")
    for error in (TimeoutError(), EOFError(), OSError("no route")):
        log.error("recursor=%s error=%s", "192.0.2.1", error)
    reported = [line.partition("error=")[2] for line in out.getvalue().splitlines()]
    assert reported == ["timeout", "EOFError", "no route"]


def _files(directory: Path) -> list[str]:
    """Names with timestamps as N, in order."""
    return sorted(re.sub(r"\d{19}", "N", path.name) for path in directory.iterdir())


@pytest.mark.parametrize(
    ("log_file", "first", "rotated"),
    [
        ("", ["consul.log"], ["consul-N.log", "consul.log"]),  # Consul #18617
        ("a", ["a"], ["a", "a-N.log"]),
        ("a.log", ["a.log"], ["a-N.log", "a.log"]),
        ("a.b.txt", ["a.b.txt"], ["a.b-N.txt", "a.b.txt"]),
    ],
)
def test_log_files_have_consuls_names(
    tmp_path: Path, log_file: str, first: list[str], rotated: list[str]
) -> None:
    logs.setup(Logging("info", file=f"{tmp_path}/{log_file}", rotate_bytes=10))
    log = logging.getLogger("proconsul.x")
    log.info("one")
    assert _files(tmp_path) == first
    log.info("two")
    assert _files(tmp_path) == rotated


@pytest.mark.parametrize(("files_max", "kept"), [(0, 9), (2, 2), (5, 5), (15, 9), (-1, 0)])
@pytest.mark.parametrize("log_file", ["a", "a.log"])
def test_only_the_newest_log_files_are_kept(
    tmp_path: Path, log_file: str, files_max: int, kept: int
) -> None:
    (tmp_path / "a-notes.log").touch()
    logs.setup(
        Logging("debug", file=f"{tmp_path}/{log_file}", rotate_bytes=10, rotate_max_files=files_max)
    )
    for number in range(10):
        logging.getLogger("proconsul.x").debug("line %d", number)
    files = [path for path in tmp_path.iterdir() if path.name != "a-notes.log"]
    assert len(files) == kept + 1
    text = "".join(path.read_text() for path in files)
    assert re.findall(r"line (\d)", "".join(sorted(text.splitlines()))) == [
        str(number) for number in range(9 - kept, 10)
    ]


def test_log_files_rotate_by_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [100.0]
    monkeypatch.setattr(log_outputs.time, "monotonic", lambda: clock[0])
    logs.setup(Logging("info", file=str(tmp_path / "a.log"), rotate_duration_s=3600.0))
    log = logging.getLogger("proconsul.x")
    log.info("one")
    clock[0] += 3599
    log.info("two")
    assert _files(tmp_path) == ["a.log"]
    clock[0] += 1
    log.info("three")
    assert _files(tmp_path) == ["a-N.log", "a.log"]
    assert (tmp_path / "a.log").read_text().count("\n") == 1


def test_a_restarted_agent_goes_on_in_its_log_file(tmp_path: Path) -> None:
    for word in ("one", "two"):
        logs.setup(Logging("info", file=str(tmp_path / "a.log")))
        logging.getLogger("proconsul.x").info(word)
    assert (tmp_path / "a.log").read_text().count("\n") == 2


def test_syslog_gets_every_line_with_its_severity_also_after_a_restart_of_syslog(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "log")

    def listen() -> socket.socket:
        Path(path).unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        listener.settimeout(5)
        listener.bind(path)
        return listener

    monkeypatch.setattr(logs, "Syslog", lambda facility: log_outputs.Syslog(facility, path))
    logs.setup(Logging("info", enable_syslog=True, syslog_facility="LOCAL0"))
    log = logging.getLogger("proconsul.x")
    log.info("nobody listens, and nothing happens")
    with listen() as syslog:
        log.info("hello")
        line = syslog.recv(1000).decode()
        assert re.fullmatch(r"<133>consul\[\d+\]: .* \[INFO\]  agent\.x: hello", line)
    with listen() as syslog:
        log.error("again")
        assert syslog.recv(1000).startswith(b"<131>")


def test_one_place_writes_few_lines_however_different_they_are(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = [100.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: clock[0])
    out = io.StringIO()
    logs.setup(Logging("INFO"), stream=out)
    log = logging.getLogger("proconsul.test")
    for at in range(300):
        if at == 299:
            clock[0] += 11
        log.warning("node %d is unknown", at)
    log.warning("another place")
    lines = out.getvalue().splitlines()
    assert len(lines) == logs.LINES_MAX + 2
    assert lines[-2].endswith("node 299 is unknown (249 more like this were not logged)")


def test_a_repeated_complaint_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [100.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: clock[0])
    out = io.StringIO()
    logs.setup(Logging("INFO"), stream=out)
    log = logging.getLogger("proconsul.test")

    def complain(host: str, port: int) -> None:
        log.error("certificate has expired: from=%s:%d after %.3fs", host, port, port / 7)

    for port in range(50_000, 50_174):
        complain("10.0.0.1", port)
    complain("10.0.0.2", 50_000)
    for _ in range(2):
        log.info("news may be the same")
    clock[0] += REPEAT_AFTER_S
    complain("10.0.0.1", 1234)
    lines = out.getvalue().splitlines()
    assert len(lines) == 5
    assert "from=10.0.0.2" in lines[1]
    assert lines[-1].endswith("(173 more like this were not logged)")


def test_a_long_message_is_cut() -> None:
    out = io.StringIO()
    logs.setup(Logging("INFO"), stream=out)
    logging.getLogger("proconsul.test").warning("%s", "x" * 1_000_000)
    assert len(out.getvalue()) < 2 * logs.LINE_CHARS_MAX
    assert out.getvalue().endswith("... (1000000 characters)\n")


def test_a_log_file_that_cannot_be_written_is_named_with_its_setting(tmp_path: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"log_file: cannot write .*/missing/a\.log: No such file"
    ):
        logs.setup(Logging("info", file=str(tmp_path / "missing" / "a.log")))


def test_a_fault_that_returns_after_its_recovery_is_logged_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = [100.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: clock[0])
    out = io.StringIO()
    logs.setup(Logging("INFO"), stream=out)
    log = logging.getLogger("proconsul.test")

    def fail(times: int) -> int:
        for _ in range(times):
            clock[0] += 60
            log.warning("dc2 is silent")
        return out.getvalue().count("dc2 is silent")

    for outages in range(1, 20):
        log.info("dc2 responds again")
        assert fail(1) == outages
    assert fail(60) == 19 + 6


def test_syslog_on_a_stream_gets_one_line_for_each_message(tmp_path: Path) -> None:
    path = str(tmp_path / "log")
    with (
        socket.socket(socket.AF_UNIX) as daemon,
        closing(log_outputs.Syslog("user", path)) as output,
    ):
        daemon.bind(path)
        daemon.listen()
        for text in ("first\nstill first", "second"):
            output.emit(logging.makeLogRecord({"msg": text, "levelno": logging.ERROR}))
        with daemon.accept()[0] as connection:
            received = re.sub(r"\[\d+\]", "", connection.recv(1000).decode())
    assert received == "<11>consul: first\\nstill first\n<11>consul: second\n"


def _logged(error: Exception, *, as_json: bool) -> str:
    out = io.StringIO()
    logs.setup(Logging("info", json=as_json), stream=out)
    try:
        raise error
    except Exception:
        logging.getLogger("proconsul.runtime").exception("a task failed")
    return out.getvalue()


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE, errno.ENOSPC, errno.EDQUOT])
def test_an_exhausted_machine_is_reported_without_a_traceback(code: int, *, as_json: bool) -> None:
    shortage = OSError(code, os.strerror(code))
    wrapped = RuntimeError("cannot save")
    wrapped.__cause__ = shortage
    for error in (shortage, wrapped, ExceptionGroup("", [wrapped, shortage])):
        (line,) = _logged(error, as_json=as_json).splitlines()
        assert os.strerror(code) in line
        assert "Traceback" not in line
    assert "Traceback" in _logged(ExceptionGroup("", [shortage, KeyError()]), as_json=as_json)


def test_an_error_that_is_its_own_cause_is_logged() -> None:
    error = RuntimeError("cannot save")
    error.__cause__ = error
    assert "RuntimeError: cannot save" in _logged(error, as_json=False)


def test_a_log_file_on_a_full_disk_is_reported_once(capsys: pytest.CaptureFixture[str]) -> None:
    logs.setup(Logging("info", file="/dev/full"), stream=io.StringIO())
    for text in ("first", "second"):
        logging.getLogger("proconsul.agent").info(text)
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith("No space left on device")
