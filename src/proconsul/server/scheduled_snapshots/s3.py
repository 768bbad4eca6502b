"""Keeps snapshots in an S3-compatible store, with botocore. All calls block. No agent imports this."""

import base64
import hashlib
import io
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from copy import replace
from typing import IO, Any

from botocore import exceptions
from botocore.config import Config

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.diagnosis.findings import Cause
from proconsul.domain.operator.scheduled_snapshots import SnapshotName, parse_name
from proconsul.net.aws import open_session, trusted_authorities
from proconsul.server.scheduled_snapshots.stores import (
    UNVERIFIED,
    StoreError,
    UnverifiedError,
    corruption_in,
    sha256_of,
)
from proconsul.settings.snapshots import S3Settings, SnapshotSchedule
from proconsul.util.errors import ConfigError
from proconsul.util.provider_errors import quoted

CONNECT_S = 10
SILENCE_S = 30
ATTEMPTS = 2
_ADDRESSING = {None: "auto", True: "path", False: "virtual"}
"""By `s3_force_path_style`. For a custom endpoint, `auto` means the path."""
_CAUSES = {
    "InvalidAccessKeyId": causes.S3_CREDENTIALS,
    "SignatureDoesNotMatch": causes.S3_CREDENTIALS,
    "ExpiredToken": causes.S3_CREDENTIALS,
    "InvalidToken": causes.S3_CREDENTIALS,
    "AccessDenied": causes.S3_DENIED,
    "403": causes.S3_DENIED,
    "NoSuchBucket": causes.S3_NO_BUCKET,
    "NoSuchKey": causes.S3_NO_OBJECT,
    "RequestTimeTooSkewed": causes.S3_CLOCK,
}
"""The causes by the error codes of S3."""


class S3Store:
    """Implements `SnapshotStore`. One PUT with a checksum is atomic, and holds up to 5 GB.

    An empty object `FILE.unverified` exists from before the upload until the snapshot has been read back, so
    no failure in between lets it count for retention. Retention downloads a snapshot that has this marker, or
    that lacks our metadata.
    """

    def __init__(self, settings: S3Settings, *, is_pruned: bool = True) -> None:
        """Unless it `is_pruned`, a bucket may refuse deletions, so it gets neither markers nor metadata."""
        self._settings = settings
        self._is_pruned = is_pruned
        self._location = SnapshotSchedule(s3=settings).location
        self._prefix = f"{settings.s3_key_prefix.strip('/')}/".lstrip("/")
        self._secrets = list[str]()
        self._listed: set[str] = set()
        with self._errors("open"):
            session = open_session(
                key_id=settings.access_key_id,
                secret_key=settings.secret_access_key,
                token=settings.session_token,
                secrets=self._secrets,
            )
            self._client = _client(session, settings)

    def sizes(self) -> dict[SnapshotName, int]:
        with self._errors("list"):
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._settings.s3_bucket, Prefix=self._prefix, Delimiter="/"
            )
            sizes = {
                entry["Key"].removeprefix(self._prefix): entry["Size"]
                for page in pages
                for entry in page.get("Contents", ())
            }
        self._listed = set(sizes)
        return {name: size for file, size in sizes.items() if (name := parse_name(file))}

    def save(self, name: SnapshotName, archive: IO[bytes], sha256: str) -> None:
        size = archive.seek(0, os.SEEK_END)
        metadata = {}
        if self._is_pruned:
            self._put(name.file + UNVERIFIED, io.BytesIO(), {})
            metadata["snapshot"] = f"{name.digest}-{size}"
        self._put(name.file, archive, metadata)
        try:
            stored_sha256 = self._sha256(name)
        except StoreError as error:
            reason = f"{name.file} is stored, not verified: {error.finding.reason}"
            raise UnverifiedError(replace(error.finding, reason=reason)) from None
        with suppress(StoreError):  # A marker that stays costs one download.
            if stored_sha256 != sha256:
                self._delete(name.file)
            if self._is_pruned:
                self._delete(name.file + UNVERIFIED)
        if stored_sha256 != sha256:
            raise corruption_in(self._location)

    def is_intact(self, name: SnapshotName) -> bool:
        if name.file + UNVERIFIED in self._listed:
            if is_intact := self._sha256(name).startswith(name.digest):
                self._delete(name.file + UNVERIFIED)
            return is_intact
        # Objects are immutable, and one that replaces ours lacks the metadata. This saves the download.
        with self._errors("read from"):
            head = self._client.head_object(**self._object(name.file))
            if f"{name.digest}-{head['ContentLength']}" in head["Metadata"].values():
                return True
        return self._sha256(name).startswith(name.digest)

    def delete(self, name: SnapshotName) -> bool:
        is_freed = self._delete(name.file)
        # An upload that has failed leaves a marker without a snapshot.
        for marker in [file for file in self._listed if file.endswith(UNVERIFIED)]:
            marked = parse_name(marker.removesuffix(UNVERIFIED))
            if marked and (
                marked == name or (marked.is_before(name) and marked.file not in self._listed)
            ):
                self._delete(marker)
                self._listed.remove(marker)
        return is_freed

    def download(self, file: str, into: IO[bytes]) -> None:
        """Copies any object below the prefix. Raises `StoreError`."""
        with self._reading(file) as stored:
            shutil.copyfileobj(stored, into)

    def _put(self, file: str, content: IO[bytes], metadata: dict[str, str]) -> None:
        content.seek(0)
        md5 = hashlib.md5(usedforsecurity=False)
        while chunk := content.read(1 << 20):
            md5.update(chunk)
        content.seek(0)
        with self._errors("write to"):
            self._client.put_object(
                **self._object(file),
                **_encryption(self._settings),
                Body=content,
                ContentMD5=base64.b64encode(md5.digest()).decode(),
                Metadata=metadata,
            )

    def _sha256(self, name: SnapshotName) -> str:
        with self._reading(name.file) as stored:
            return sha256_of(stored)

    def _delete(self, file: str) -> bool:
        """Names no version, because a bucket keeps versions so that a deletion can be undone."""
        with self._errors("delete in"):
            return not self._client.delete_object(**self._object(file)).get("DeleteMarker")

    def _object(self, file: str) -> dict[str, str]:
        return {"Bucket": self._settings.s3_bucket, "Key": self._prefix + file}

    @contextmanager
    def _reading(self, file: str) -> Iterator[IO[bytes]]:
        with (
            self._errors("read from"),
            closing(self._client.get_object(**self._object(file))["Body"]) as body,
        ):
            yield body

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except StoreError:
            raise
        except Exception as error:  # noqa: BLE001 - botocore passes on errors that may quote headers
            reason, cause = _diagnose(error)
            reason = quoted(reason, self._secrets).rstrip(".")
            raise StoreError(cause.found(f"cannot {action} {self._location}: {reason}")) from None


def _client(session: Any, settings: S3Settings) -> Any:
    endpoint = settings.s3_endpoint or os.environ.get("AWS_S3_ENDPOINT")
    return session.create_client(
        "s3",
        region_name=settings.s3_region or os.environ.get("AWS_REGION") or None,
        endpoint_url=(endpoint if "://" in endpoint else f"https://{endpoint}")
        if endpoint
        else None,
        verify=trusted_authorities(session, settings.s3_ca_file, "s3_ca_file"),
        config=Config(
            connect_timeout=CONNECT_S,
            read_timeout=SILENCE_S,
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            s3={"addressing_style": _ADDRESSING[settings.s3_force_path_style]},
            # Many stores other than Amazon's lack the newer checksums.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        ),
    )


def _encryption(settings: S3Settings) -> dict[str, str]:
    if settings.s3_enable_kms:
        key = {"SSEKMSKeyId": settings.s3_kms_key} if settings.s3_kms_key else {}
        return {"ServerSideEncryption": "aws:kms", **key}
    return {"ServerSideEncryption": "AES256"} if settings.s3_server_side_encryption else {}


def _diagnose(error: Exception) -> tuple[str, Cause]:
    """Returns the reason, which may contain credentials, and the cause."""
    if isinstance(error, exceptions.ClientError):
        details = error.response.get("Error", {})
        code = str(details.get("Code") or error.response["ResponseMetadata"]["HTTPStatusCode"])
        cause = _CAUSES.get(code, causes.S3_FAILS)
        return f"{code}: {details.get('Message') or 'no message'}", cause
    reason = re.sub(r'(://[^/\s"]+)[^\s"]*', r"\1", str(error))  # the host is enough
    if "Credential" in type(error).__name__:
        return reason, causes.S3_CREDENTIALS
    if isinstance(error, exceptions.SSLError | ConfigError):
        return reason, causes.S3_UNTRUSTED
    return reason, causes.S3_UNREACHABLE
