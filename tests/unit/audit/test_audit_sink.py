"""A sink writes every line once or counts it as lost, and never blocks its caller."""

import os
import socket
import time
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.audit import sink as module
from proconsul.audit.sink import AuditFileSink
from proconsul.dev.waiting import until
from proconsul.settings.telemetry import AuditSink
from proconsul.util.errors import ConfigError
from proconsul.util.refusal import Refusal

LINES = [b"%099d\n" % number for number in range(200)]


def make(path: Path, size: int = 0, age_s: float = 0, files: int = 0) -> closing[AuditFileSink]:
    settings = AuditSink("a", str(path), 0o666, size, age_s, files)
    return closing(AuditFileSink(settings, lambda count: b"lost %d\n" % count))


def write(sink: AuditFileSink, lines: list[bytes]) -> None:
    expected = sink.written + len(lines)
    for line in lines:
        sink.put(line, has_priority=True)
    until(lambda: sink.written == expected, "", 30, 0.005, accept=bool)


def test_files_rotate_by_size_and_have_the_mode_despite_the_umask(tmp_path: Path) -> None:
    with make(tmp_path / "new/audit.json", size=1000, files=15) as sink:
        sink.open()
        write(sink, LINES)
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o755
    files = sorted((tmp_path / "new").iterdir())
    assert b"".join(map(Path.read_bytes, files)) == b"".join(LINES[-160:])
    assert {(file.stat().st_size, file.stat().st_mode & 0o777) for file in files} == {(1000, 0o666)}


def test_files_rotate_by_age(tmp_path: Path) -> None:
    with make(tmp_path / "audit.json", age_s=0.05) as sink:
        sink.open()
        for line in LINES[:3]:
            time.sleep(0.06)
            write(sink, [line])
    assert [file.read_bytes() for file in sorted(tmp_path.iterdir())] == LINES[:3]


def test_a_cut_line_is_ended_and_a_moved_file_is_replaced(tmp_path: Path) -> None:
    (path := tmp_path / "audit").write_bytes(b"cut")
    with make(path) as sink:
        sink.open()
        write(sink, [b"1\n"])
        moved = path.rename(tmp_path / "moved")
        write(sink, [b"2\n"])
    assert (moved.read_bytes(), path.read_bytes()) == (b"cut\n1\n", b"2\n")


def test_a_hanging_file_is_reported_and_denials_leave_capacity_for_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"QUEUE_BYTES_MAX": 2000, "HANGING_S": 0.05, "WAIT_S": 0.05}.items():
        monkeypatch.setattr(module, name, value)
    os.mkfifo(path := tmp_path / "pipe")
    with make(path) as sink:
        sink.open()
        for number, line in enumerate(LINES):
            sink.put(line, has_priority=number >= 100)
        until(sink.problem, "", 30, 0.005, accept=bool)
        assert sink.lost == 180
        with path.open("rb") as pipe:
            lines = [pipe.readline() for _ in range(21)]
            until(lambda: not sink.problem(), "", 30, 0.005, accept=bool)
    assert lines == [*LINES[:10], *LINES[100:110], b"lost 180\n"]


def test_events_that_a_full_disk_never_took_count_as_lost() -> None:
    with make(Path("/dev/full")) as sink:
        sink.open()
        sink.put(b"1\n", has_priority=True)
        until(
            lambda: sink.problem() == Refusal("No space left on device"), "", 30, 0.005, accept=bool
        )
    assert sink.lost == 1


def test_standard_output_may_be_a_socket_as_under_systemd() -> None:
    journal, output = socket.socketpair()
    saved = os.dup(1)
    with journal, output, make(Path("/dev/stdout"), size=1) as sink:
        os.dup2(output.fileno(), 1)
        try:
            sink.open()
            write(sink, [b"1\n", b"2\n"])
        finally:
            os.dup2(saved, 1)
            os.close(saved)
        assert journal.recv(100) == b"1\n2\n"


def test_an_unusable_path_is_refused_with_the_remedy(tmp_path: Path) -> None:
    with make(tmp_path) as sink, pytest.raises(ConfigError, match=r"directory.*ReadWritePaths"):
        sink.open()
