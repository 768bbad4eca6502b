"""Keeps snapshots in an S3-compatible store, with botocore. All calls block. No agent imports this."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import IO, Any

import botocore.session
from botocore import exceptions
from botocore.config import Config

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.diagnosis.findings import Cause
from proconsul.domain.operator.scheduled_snapshots import SnapshotName, parse_name
from proconsul.net import trust
from proconsul.server.scheduled_snapshots.stores import StoreError, verify
from proconsul.settings.snapshots import S3Settings, SnapshotSchedule
from proconsul.util.errors import ConfigError
from proconsul.util.redact import HIDDEN, redact_credentials

CONNECT_S = 10
SILENCE_S = 30
ATTEMPTS = 2
_REASON_CHARS_MAX = 300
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
    """Implements `SnapshotStore`. One PUT with a checksum is atomic, and holds up to 5 GB."""

    def __init__(self, settings: S3Settings) -> None:
        self._settings = settings
        self._location = SnapshotSchedule(s3=settings).location
        self._prefix = f"{settings.s3_key_prefix.strip('/')}/".lstrip("/")
        self._secrets = [settings.access_key_id, settings.secret_access_key, settings.session_token]
        with self._errors("open"):
            session = botocore.session.get_session()
            if settings.access_key_id:
                session.set_credentials(*(secret or None for secret in self._secrets))
            if credentials := session.get_credentials():
                self._secrets = list(credentials.get_frozen_credentials()[:3])
            self._client = _client(session, settings)

    def sizes(self) -> dict[SnapshotName, int]:
        with self._errors("list"):
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._settings.s3_bucket, Prefix=self._prefix, Delimiter="/"
            )
            return {
                name: entry["Size"]
                for page in pages
                for entry in page.get("Contents", ())
                if (name := parse_name(entry["Key"].removeprefix(self._prefix)))
            }

    def save(self, name: SnapshotName, archive: IO[bytes], sha256: str) -> None:
        archive.seek(0)
        md5 = hashlib.md5(usedforsecurity=False)
        while chunk := archive.read(1 << 20):
            md5.update(chunk)
        size = archive.tell()
        archive.seek(0)
        with self._errors("write to"):
            self._client.put_object(
                **self._object(name.file),
                **_encryption(self._settings),
                Body=archive,
                ContentMD5=base64.b64encode(md5.digest()).decode(),
                Metadata={"snapshot": f"{name.digest}-{size}"},
            )
        try:
            with self._reading(name.file) as stored:
                verify(stored, sha256, self._location)
        except StoreError:
            with suppress(StoreError):
                self.delete(name)
            raise

    def is_intact(self, name: SnapshotName) -> bool:
        # Objects are immutable, and one that replaces ours lacks the metadata. This saves the download.
        with self._errors("read from"):
            head = self._client.head_object(**self._object(name.file))
            return f"{name.digest}-{head['ContentLength']}" in head["Metadata"].values()

    def delete(self, name: SnapshotName) -> None:
        with self._errors("delete in"):
            self._client.delete_object(**self._object(name.file))

    def download(self, file: str, into: IO[bytes]) -> None:
        """Copies any object below the prefix. Raises `StoreError`."""
        with self._reading(file) as stored:
            shutil.copyfileobj(stored, into)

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
            for secret in sorted(" ".join(filter(None, self._secrets)).split(), key=len)[::-1]:
                reason = reason.replace(secret, HIDDEN)
            reason = " ".join(redact_credentials(reason).split())[:_REASON_CHARS_MAX].rstrip(".")
            raise StoreError(cause.found(f"cannot {action} {self._location}: {reason}")) from None


def _client(session: Any, settings: S3Settings) -> Any:
    endpoint = settings.s3_endpoint or os.environ.get("AWS_S3_ENDPOINT")
    ca_file = settings.s3_ca_file or session.get_config_variable("ca_bundle")
    authorities = trust.read_authorities(ca_file, settings=("s3_ca_file or AWS_CA_BUNDLE", ""))
    authorities = authorities or trust.system_authorities()
    return session.create_client(
        "s3",
        region_name=settings.s3_region or os.environ.get("AWS_REGION") or None,
        endpoint_url=(endpoint if "://" in endpoint else f"https://{endpoint}")
        if endpoint
        else None,
        verify=trust.authorities_file(authorities) if authorities else True,
        config=Config(
            connect_timeout=CONNECT_S,
            read_timeout=SILENCE_S,
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            s3={"addressing_style": "path" if settings.s3_force_path_style else "auto"},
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
