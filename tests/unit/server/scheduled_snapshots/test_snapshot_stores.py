"""Storing, verifying and retention, also with stores that fail."""

import errno
import io
import os
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pyrage
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.runtime import portable
from proconsul.server.scheduled_snapshots import stores
from proconsul.server.scheduled_snapshots.job import JobResult, SnapshotJob, run_job
from proconsul.server.scheduled_snapshots.worker import work
from proconsul.settings.snapshots import S3Settings, SnapshotSchedule
from proconsul.wire.raft import Configuration
from tests.support.age_keys import PUBLIC_KEY

SERIES = "0123abcd"
KEYS = {"access_key_id": "key-SECRET", "secret_access_key": "SECRET", "session_token": "my-SECRET"}


def archive() -> bytes:
    out = io.BytesIO()
    write_archive(out, ArchiveMeta("id", 7, 1, Configuration(()), 1, 5), io.BytesIO(b"state"), 0)
    return out.getvalue()


def save(
    path: Path,
    at_s: int,
    retain: int = 0,
    dc: str = "dc1",
    series: str = SERIES,
    data: bytes = b"",
    **settings: Any,
) -> JobResult:
    schedule = SnapshotSchedule(path=str(path), retain=retain, **settings)
    job = SnapshotJob(schedule, dc, series, at_s, -1, str(path))
    return list(work(job, io.BytesIO(data or archive())))[-1]


def test_a_snapshot_and_its_new_directory_are_private(tmp_path: Path) -> None:
    file = tmp_path / "new" / save(tmp_path / "new", 1).file
    assert file.read_bytes() == archive()
    assert [path.stat().st_mode & 0o777 for path in (file, file.parent)] == [0o600, 0o700]


@settings(max_examples=25, deadline=None)
@given(
    st.lists(
        st.sampled_from(["good", "good", "damaged", "dc", "series", "copy", "future", "link"])
    ),
    st.integers(0, 3),
)
def test_retention_keeps_the_newest_good_ones_and_all_foreign_files(
    history: list[str], retain: int
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        good = []
        foreign = []
        for at_s, kind in enumerate(history):
            other = {"dc": {"dc": "dc1-b"}, "series": {"series": "f" * 8}}.get(kind, {})
            file = path / save(path, at_s + 10**6 * (kind == "future"), **other).file
            if kind == "damaged":
                file.write_bytes(archive()[::-1])
                continue
            if kind in {"copy", "link"}:
                foreign.append(file.rename(f"{file}.keep"))
            if kind == "link":
                file.symlink_to(foreign[-1])
            if kind != "copy":
                (good if kind == "good" else foreign).append(file)
        good.append(path / save(path, 10**5, retain).file)
        assert [file for file in good if file.exists()] == good[-retain:]
        assert all(file.exists() for file in foreign)


def test_each_private_key_reads_an_encrypted_snapshot_and_nothing_else_is_left(
    tmp_path: Path,
) -> None:
    keys = [pyrage.x25519.Identity.generate() for _ in range(2)]
    public = tuple(str(key.to_public()) for key in keys)
    result = save(tmp_path, 1, encrypt_to=public, local_scratch_path=str(tmp_path))
    (file,) = tmp_path.iterdir()
    assert (file.name, file.suffix, file.stat().st_size) == (result.file, ".age", result.size)
    assert [pyrage.decrypt(file.read_bytes(), [key]) for key in keys] == [archive()] * 2


def test_only_intact_encrypted_snapshots_displace_plain_ones(tmp_path: Path) -> None:
    plain = tmp_path / save(tmp_path, 1).file
    damaged = tmp_path / save(tmp_path, 2, encrypt_to=(PUBLIC_KEY,)).file
    damaged.write_bytes(damaged.read_bytes()[:-1])
    third = save(tmp_path, 3, retain=2, encrypt_to=(PUBLIC_KEY,))
    assert (third.damaged, plain.exists()) == ((damaged.name,), True)
    fourth = save(tmp_path, 4, retain=2, encrypt_to=(PUBLIC_KEY,))
    assert sorted(os.listdir(tmp_path)) == [third.file, fourth.file]


def test_nothing_is_stored_or_deleted_if_the_last_encrypted_bytes_cannot_be_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class FullDisk(io.BytesIO):
        write = failing(errno.ENOSPC)

    good = save(tmp_path, 1).file
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: FullDisk())
    assert "No space" in save(tmp_path, 2, retain=1, encrypt_to=(PUBLIC_KEY,)).reason
    assert os.listdir(tmp_path) == [good]


@pytest.mark.parametrize("kind", ["nfs4", "cifs", "fuse.s3fs"])
def test_a_network_mount_is_recognised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    share = rf"{tmp_path}/my\040share"
    mounts = f"a / ext4 rw\nb {share} autofs rw\nc {share} {kind} rw\nd {share}/disk xfs rw\n"
    monkeypatch.setattr(portable, "_read_proc", lambda _: mounts)
    (tmp_path / "link").symlink_to("my share")
    names = ["my share", "link/below", "my share/disk", "my share2"]
    assert [name for name in names if save(tmp_path / name, 1).is_on_network_mount] == names[:2]


def test_only_the_own_interrupted_files_are_deleted(tmp_path: Path) -> None:
    files = [tmp_path / save(tmp_path, 1, dc=dc).file for dc in ("dc1", "dc2")]
    interrupted = [file.rename(f"{file}.unverified") for file in files]
    save(tmp_path, 2)
    assert [file.exists() for file in interrupted] == [False, True]


def failing(number: int) -> Any:
    def call(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return call


@pytest.mark.parametrize(
    ("module", "name", "fault", "remedy"),
    [
        (os, "fsync", failing(errno.ENOSPC), "Enlarge the disk"),
        (os, "fsync", failing(errno.EROFS), "ReadWritePaths="),
        (os, "fsync", lambda fd: os.pwrite(fd, b"rot", 9), "damages data"),
        (stores, "usable_bytes", lambda _: 0, "Enlarge the disk"),
    ],
)
def test_a_failed_write_changes_nothing_and_names_the_remedy(
    tmp_path: Path, module: object, name: str, fault: Any, remedy: str
) -> None:
    good = save(tmp_path, 1).file
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, fault)
        result = save(tmp_path, 2, retain=1)
    assert remedy in result.remedy
    assert (result.file, os.listdir(tmp_path)) == ("", [good])


def test_a_damaged_archive_is_not_stored(tmp_path: Path) -> None:
    assert "EOF" in save(tmp_path, 1, data=archive()[:-9]).reason
    assert os.listdir(tmp_path) == []


def s3_job(port: int, fd: int = -1, timeout_s: float = 60, **fields: Any) -> SnapshotJob:
    s3 = S3Settings("bucket", "", s3_endpoint=f"http://127.0.0.1:{port}", **(KEYS | fields))
    return SnapshotJob(SnapshotSchedule(s3=s3, timeout_s=timeout_s), "dc1", SERIES, 1, fd)


@contextmanager
def echoing_store(status: int) -> Iterator[tuple[int, list[tuple[str, str]]]]:
    """Responds to everything with the credentials. Yields its port, and the methods and headers."""
    requests: list[tuple[str, str]] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            requests.append((self.command, str(self.headers)))
            echo = f"{self.headers['X-Amz-Security-Token']} {self.headers['Authorization']}"
            self.send_response(status)
            self.send_header("Connection", "close")
            self.end_headers()
            body = "<Other/>" if status == 200 else f"<Error><Message>{echo}</Message></Error>"
            self.wfile.write(body.encode())

        do_PUT = do_DELETE = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port, requests
        finally:
            server.shutdown()


def test_an_object_that_reads_back_differently_is_deleted() -> None:
    with echoing_store(200) as (port, requests):
        (result,) = work(s3_job(port, s3_enable_kms=True, s3_kms_key="k"), io.BytesIO(archive()))
    assert (result.file, result.reason) == (
        "",
        "s3://bucket returned other bytes than were written",
    )
    assert [method for method, _ in requests] == ["PUT", "PUT", "GET", "DELETE", "DELETE"]
    assert "x-amz-server-side-encryption-aws-kms-key-id: k" in requests[0][1]


@pytest.mark.parametrize("token", ["my-SECRET", "invalid-SECRET\nheader-SECRET"])
def test_errors_never_quote_credentials(token: str) -> None:
    with echoing_store(403) as (port, _):
        (result,) = work(s3_job(port, session_token=token), io.BytesIO(archive()))
    assert "<hidden>" in result.reason
    assert "SECRET" not in repr(result)


@pytest.mark.ci
async def test_a_store_that_hangs_is_given_up() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, tempfile.TemporaryFile() as file:
        os.write(file.fileno(), archive())
        result = await run_job(s3_job(silent.getsockname()[1], file.fileno(), timeout_s=1))
    assert (result.file, result.reason) == ("", "s3://bucket did not finish within 1s")
