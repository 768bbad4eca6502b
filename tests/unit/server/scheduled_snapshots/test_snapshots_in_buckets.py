"""Buckets that refuse reads, keep versions, or must be named in the host name.

The stand-in follows the Amazon S3 API reference: PutObject, GetObject, HeadObject, ListObjectsV2 and
DeleteObject. With SSE-KMS, only GetObject needs `kms:Decrypt`.
"""

import io
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.server.scheduled_snapshots.job import JobResult, SnapshotJob
from proconsul.server.scheduled_snapshots.s3 import S3Store
from proconsul.server.scheduled_snapshots.worker import work
from proconsul.settings.snapshots import S3Settings, SnapshotSchedule
from proconsul.wire.raft import Configuration

KEYS: dict[str, Any] = {"access_key_id": "the-key", "secret_access_key": "the-secret"}
DENIED = b"<Error><Code>AccessDenied</Code><Message>not authorized: kms:Decrypt</Message></Error>"


class Bucket(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, tuple[bytes, str]] = {}
        self.may_decrypt = True
        self.is_versioned = False
        self.deletions: list[str] = []
        self.writes_left = 1000

    def save(self, taken_s: int, retain: int) -> JobResult:
        archive = io.BytesIO()
        meta = ArchiveMeta("id", 7, 1, Configuration(()), 1, 5)
        write_archive(archive, meta, io.BytesIO(b"state"), 0)
        archive.seek(0)
        s3 = S3Settings("b", "", s3_endpoint=f"http://127.0.0.1:{self.server_port}", **KEYS)
        job = SnapshotJob(SnapshotSchedule(s3=s3, retain=retain), "dc1", "0123abcd", taken_s, -1)
        return list(work(job, archive))[-1]

    def snapshots(self) -> list[str]:
        return sorted(key for key in self.objects if key.endswith(".snap"))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Bucket

    def respond(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": len(body), "Connection": "close", **headers}.items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.writes_left -= 1
        if self.server.writes_left < 0:
            self.respond(403, DENIED)
            return
        self.server.objects[self.path[3:]] = body, self.headers["x-amz-meta-snapshot"] or ""
        self.respond(200)

    def do_GET(self) -> None:
        if "list-type=2" in self.path:
            rows = "".join(
                f"<Contents><Key>{key}</Key><Size>{len(body)}</Size></Contents>"
                for key, (body, _) in self.server.objects.items()
            )
            self.respond(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())
        elif self.server.may_decrypt or self.command == "HEAD":
            body, metadata = self.server.objects[self.path[3:]]
            self.respond(200, body, x_amz_meta_snapshot=metadata)
        else:
            self.respond(403, DENIED)

    do_HEAD = do_GET

    def do_DELETE(self) -> None:
        if not self.path.endswith(".unverified"):
            self.server.deletions.append(self.path[3:])
        del self.server.objects[self.path[3:]]
        self.respond(204, **({"x_amz_delete_marker": "true"} if self.server.is_versioned else {}))


@pytest.fixture
def bucket() -> Iterator[Bucket]:
    with Bucket() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def test_an_upload_that_cannot_be_read_stays_and_displaces_nothing(bucket: Bucket) -> None:
    verified = bucket.save(1, retain=1).file
    bucket.may_decrypt = False
    result = bucket.save(2, retain=1)
    assert (result.file, result.is_unverified) == ("", True)
    assert "is stored, not verified: cannot read from s3://b: AccessDenied" in result.reason
    assert "kms:Decrypt" in result.remedy
    assert (len(bucket.snapshots()), bucket.deletions) == (2, [])

    bucket.may_decrypt = True
    unverified = bucket.snapshots()[1]
    content, metadata = bucket.objects[unverified]
    bucket.objects[unverified] = content[::-1], metadata
    assert bucket.save(3, retain=2).damaged == (unverified,)
    assert verified in bucket.snapshots()

    bucket.objects[unverified] = content, metadata
    bucket.save(4, retain=3)
    assert bucket.deletions == [verified]
    assert sorted(bucket.objects) == bucket.snapshots()


@pytest.mark.parametrize(
    ("retain", "writes"),
    [pytest.param(2, 1, marks=pytest.mark.ci), (2, 2), pytest.param(0, 1, marks=pytest.mark.ci)],
)
def test_an_outage_during_an_upload_displaces_nothing(
    bucket: Bucket, retain: int, writes: int
) -> None:
    verified = bucket.save(1, retain).file
    bucket.may_decrypt = False
    bucket.writes_left = writes
    assert not bucket.save(2, retain).file
    for file in bucket.snapshots()[1:]:
        content, metadata = bucket.objects[file]
        bucket.objects[file] = content[::-1], metadata

    bucket.may_decrypt = True
    bucket.writes_left = 1000
    bucket.save(3, retain=2)
    assert verified in bucket.snapshots()

    kept = [bucket.save(taken_s, retain=2).file for taken_s in (4, 5)]
    assert sorted(bucket.objects) == kept


@pytest.mark.parametrize("is_versioned", [False, True])
def test_a_deletion_that_frees_no_space_is_reported(bucket: Bucket, is_versioned: bool) -> None:
    bucket.is_versioned = is_versioned
    first = bucket.save(1, retain=1).file
    assert bucket.save(2, retain=1).keeps_versions == is_versioned
    assert bucket.deletions == [first]  # without `?versionId=`


@pytest.mark.parametrize(
    ("is_forced", "url"),
    [
        (None, "https://oss.invalid/backups/"),
        (True, "https://oss.invalid/backups/"),
        (False, "https://backups.oss.invalid/"),
    ],
)
def test_the_bucket_is_in_the_host_name_only_on_request(is_forced: bool | None, url: str) -> None:
    settings = S3Settings(
        "backups", s3_endpoint="oss.invalid", s3_force_path_style=is_forced, **KEYS
    )
    store = S3Store(settings)
    assert store._client.generate_presigned_url("get_object", store._object("a")).startswith(url)
