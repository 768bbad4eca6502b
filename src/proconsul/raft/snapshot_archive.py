"""Consul's snapshot archives: a gzipped tar with `meta.json`, `state.bin` and `SHA256SUMS`.

Follows Consul's snapshot/archive.go, including its errors. All calls block, so use worker threads. This
module reads and writes the tar block by block, because Python's `tarfile` adds padding that Consul refuses,
and accepts damaged archives.
"""

import base64
import gzip
import hashlib
import io
import json
import os
import zlib
from collections.abc import Iterator
from typing import Any, BinaryIO
lazy import tarfile

from msgspec import Struct

from proconsul.runtime.age import is_encrypted
from proconsul.runtime.disk_space import no_space_error, usable_bytes
from proconsul.runtime.snapshot_memory import require_memory
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.goquote import go_quote
from proconsul.wire.raft import (
    SNAPSHOT_VERSION,
    Configuration,
    RaftPeer,
    Suffrage,
    encode_peers,
)

META = "meta.json"
STATE = "state.bin"
SUMS = "SHA256SUMS"

_INTEGRITY_FAILURE = "failed checking integrity of snapshot"
_BLOCK = 512
_COPY_BYTES = 1 << 20
_SMALL_BYTES_MAX = 128 << 10
"""The limit for `meta.json` and `SHA256SUMS`, which have a few hundred bytes."""
_GZIP_LEVEL = 6
_SERVERS_MAX = 1024
_INDEX_END = 1 << 62
"""An index must be lower, because the log continues after it, in 64 bits."""
_TRAILING_BYTES_MAX = 64 << 20
"""How many bytes after the end are counted. A few compressed bytes may unpack to any number."""
_EXPANSION_MAX = 100
"""Real states are less than this many times as large as their archives. Gzip reaches a thousand."""


class ArchiveError(ProconsulError):
    """The file is not an archive, or it is damaged or incomplete. The message is Consul's."""


class ArchiveMeta(Struct, frozen=True):
    """hashicorp/raft's `SnapshotMeta`: the ID of a snapshot, and the last index and term in it."""

    id: str
    index: int
    term: int
    configuration: Configuration
    configuration_index: int
    size: int
    version: int = SNAPSHOT_VERSION

    def to_json(self) -> bytes:
        """Returns the same JSON as Go's encoder, with a newline at the end."""
        fields = {
            "Version": self.version,
            "ID": self.id,
            "Index": self.index,
            "Term": self.term,
            "Peers": base64.b64encode(encode_peers(self.configuration)).decode(),
            "Configuration": {
                "Servers": [
                    {"Suffrage": int(s.suffrage), "ID": s.id, "Address": s.address}
                    for s in self.configuration.servers
                ]
            },
            "ConfigurationIndex": self.configuration_index,
            "Size": self.size,
        }
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def write_archive(out: BinaryIO, meta: ArchiveMeta, state: BinaryIO, mtime: int) -> None:
    """Writes `meta` and `meta.size` bytes of `state`. `mtime` is Unix time in seconds.

    Raises `ArchiveError` if `state` is shorter, and OSError.
    """
    sums: list[tuple[str, str]] = []
    with gzip.GzipFile(fileobj=out, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0) as tar:
        text = meta.to_json()
        _put(tar, META, text, mtime)
        sums.append((META, hashlib.sha256(text).hexdigest()))
        tar.write(_header(STATE, meta.size, mtime))
        digest = hashlib.sha256()
        left = meta.size
        while left:
            chunk = state.read(min(left, _COPY_BYTES))
            if not chunk:
                raise ArchiveError("failed to write snapshot metadata: EOF")
            digest.update(chunk)
            tar.write(chunk)
            left -= len(chunk)
        tar.write(_padding(meta.size))
        sums.append((STATE, digest.hexdigest()))
        _put(tar, SUMS, "".join(f"{h}  {name}\n" for name, h in sums).encode(), mtime)
        tar.write(bytes(2 * _BLOCK))


def _put(tar: gzip.GzipFile, name: str, data: bytes, mtime: int) -> None:
    tar.write(_header(name, len(data), mtime) + data + _padding(len(data)))


def _header(name: str, size: int, mtime: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mode = 0o600
    info.mtime = mtime
    return info.tobuf(tarfile.GNU_FORMAT)


def _padding(size: int) -> bytes:
    return bytes(-size % _BLOCK)


def read_archive(
    source: BinaryIO, state: BinaryIO | None, *, streamed_bytes_max: int | None = None
) -> ArchiveMeta:
    """Checks a whole archive and copies its `state.bin` to `state`. Returns its metadata.

    `source` must be seekable. After an error, ignore what was copied. Nothing is copied if the length differs
    from the announced one, or if the disk has too little space. Raises `ArchiveError` with Consul's messages,
    and OSError if `state` cannot be written.

    A state above `streamed_bytes_max` must fit into memory. Otherwise this raises `SnapshotTooLargeError`
    before it unpacks the state.
    """
    reader = _Reader(source)
    reader.begin()
    try:
        meta = _read(reader, state, streamed_bytes_max)
    except _Damage as error:
        raise ArchiveError(f"failed to read snapshot file: {error}") from None
    if extra := reader.count_trailing_bytes():
        raise ArchiveError(f"{extra} unread uncompressed bytes remain")
    return meta


def stream_state(
    source: BinaryIO, *, is_loaded: bool = False
) -> tuple[ArchiveMeta, Iterator[bytes]]:
    """Checks a whole archive. Returns its metadata, and its `state.bin` in chunks.

    It reads `source` twice, so that no secret is written to a temporary file. `source` must be seekable, and
    stay open until the last chunk. Raises `ArchiveError`, `SnapshotTooLargeError` and `OSError`.

    With `is_loaded`, the state must fit into memory. Otherwise it may be larger, so that a small machine can
    inspect a large server's snapshot, but not if it also expands as no real state does.
    """
    start = source.tell()
    archive_bytes = source.seek(0, os.SEEK_END) - start
    source.seek(start)
    streamed_bytes_max = 0 if is_loaded else archive_bytes * _EXPANSION_MAX
    meta = read_archive(source, None, streamed_bytes_max=streamed_bytes_max)
    source.seek(start)
    reader = _Reader(source)
    while (entry := _entry(reader)) and entry[0] != STATE:
        _skip(reader, entry[1] + -entry[1] % _BLOCK)
    size = entry[1] if entry else 0
    if size != meta.size:
        raise ArchiveError(
            f"failed to read snapshot file: snapshot size didn't match ({size} != {meta.size})"
        )
    return meta, _chunks(reader, size)


class _Damage(ArchiveError):
    """The content of the archive is damaged."""


class _Reader:
    """The archive's uncompressed bytes."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._tar = gzip.GzipFile(fileobj=source, mode="rb")

    def begin(self) -> None:
        """Reads the beginning. Raises `ArchiveError` if the file is not gzip at all."""
        if not self._source.read(1):
            raise ArchiveError("failed to decompress snapshot: EOF")
        self._source.seek(-1, os.SEEK_CUR)
        if is_encrypted(self._source):
            raise ArchiveError(
                "the snapshot is encrypted, and servers have no private key: use `proconsul snapshot"
                " restore -decrypt-with KEY_FILE`, or send the output of `age --decrypt`"
            )
        try:
            self._tar.peek(1)
        except EOFError:
            raise ArchiveError("failed to decompress snapshot: unexpected EOF") from None
        except gzip.BadGzipFile, zlib.error:
            raise ArchiveError("failed to decompress snapshot: gzip: invalid header") from None

    def read(self, count: int, what: str) -> bytes:
        """Returns between 1 and `count` bytes. `what` begins the error if there are none."""
        data = self.rest(count, what)
        if not data:
            raise _Damage(f"{what}: unexpected EOF")
        return data

    def rest(self, count: int, what: str) -> bytes:
        """Returns at most `count` bytes, and b"" at the end."""
        try:
            return self._tar.read(count)
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise _Damage(f"{what}: {_gzip_error(error)}") from None

    def count_trailing_bytes(self) -> int:
        """Returns how many bytes follow. This reads to the end, where gzip's checksum is."""
        count = 0
        try:
            while data := self._tar.read(_COPY_BYTES):
                count += len(data)
                if count > _TRAILING_BYTES_MAX:
                    break
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise ArchiveError(_gzip_error(error)) from None
        return count

    def block(self) -> bytes:
        """Returns one block of the tar; b"" at its end."""
        data = b""
        while len(data) < _BLOCK:
            more = self.rest(_BLOCK - len(data), "failed reading snapshot")
            if not more:
                if data:
                    raise _Damage("failed reading snapshot: unexpected EOF")
                return b""
            data += more
        return data


def _read(reader: _Reader, state: BinaryIO | None, streamed_bytes_max: int | None) -> ArchiveMeta:
    digests: dict[str, str] = {}
    meta: ArchiveMeta | None = None
    sums: bytes | None = None
    while (entry := _entry(reader)) is not None:
        name, size = entry
        if name == META and meta is None:
            text = _small(reader, size, "failed to read snapshot metadata")
            digests[META] = hashlib.sha256(text).hexdigest()
            meta = _meta(text)
        elif name == STATE and STATE not in digests:
            if state is not None:
                _admit(size, meta, state)
            if streamed_bytes_max is not None and size > streamed_bytes_max:
                require_memory(size, "its unpacked state")
            digests[STATE] = _copy(reader, size, state)
        elif name == SUMS and sums is None:
            sums = _small(reader, size, "failed to read snapshot hashes")
        else:
            raise _Damage(f"unexpected file {go_quote(name)} in snapshot")
        _skip(reader, -size % _BLOCK)
    empty = hashlib.sha256().hexdigest()
    _verify(sums or b"", {name: digests.get(name, empty) for name in (META, STATE)})
    if meta is None or STATE not in digests:
        missing = META if meta is None else STATE
        raise _Damage(f"{_INTEGRITY_FAILURE}: file missing for {go_quote(missing)}")
    return meta


def _admit(size: int, meta: ArchiveMeta | None, state: BinaryIO) -> None:
    """Refuses a state before it is written."""
    if meta is not None and size != meta.size:
        raise _Damage(f"snapshot size didn't match ({size} != {meta.size})")
    try:
        file = state.fileno()
    except io.UnsupportedOperation:  # `state` is in memory
        return
    if size > (free := usable_bytes(file)):
        raise _Damage(
            f"failed to read or write snapshot data: {no_space_error(size, free).strerror}"
        )


def _copy(reader: _Reader, size: int, state: BinaryIO | None) -> str:
    """Copies the next `size` bytes. Returns their SHA-256."""
    digest = hashlib.sha256()
    for chunk in _chunks(reader, size):
        digest.update(chunk)
        if state is not None:
            state.write(chunk)
    return digest.hexdigest()


def _chunks(reader: _Reader, size: int) -> Iterator[bytes]:
    while size:
        chunk = reader.read(min(size, _COPY_BYTES), "failed to read or write snapshot data")
        size -= len(chunk)
        yield chunk


def _entry(reader: _Reader) -> tuple[str, int] | None:
    """Returns name and size of the next file; None at the end of the tar."""
    block = reader.block()
    if not block:
        return None
    if not any(block):
        second = reader.block()
        if any(second):
            raise _Damage("failed reading snapshot: archive/tar: invalid tar header")
        return None
    try:
        info = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        raise _Damage("failed reading snapshot: archive/tar: invalid tar header") from None
    if info.size < 0:
        raise _Damage("failed reading snapshot: archive/tar: invalid tar header")
    return info.name, info.size


def _small(reader: _Reader, size: int, what: str) -> bytes:
    if size > _SMALL_BYTES_MAX:
        raise _Damage(f"{what}: {size} bytes are too many")
    data = b""
    while len(data) < size:
        data += reader.read(size - len(data), what)
    return data


def _skip(reader: _Reader, count: int) -> None:
    while count:
        count -= len(reader.read(count, "failed reading snapshot"))


def _verify(sums: bytes, digests: dict[str, str]) -> None:
    seen: set[str] = set()
    for line in sums.decode("utf-8", "replace").splitlines():
        digest, _, name = line.partition("  ")
        if not name or len(digest) != 64:
            raise _Damage(f"{_INTEGRITY_FAILURE}: input does not match format")
        if name not in digests:
            raise _Damage(f"{_INTEGRITY_FAILURE}: list missing hash for {go_quote(name)}")
        if digests[name] != digest.lower():
            raise _Damage(f"{_INTEGRITY_FAILURE}: hash check failed for {go_quote(name)}")
        seen.add(name)
    for name in digests:
        if name not in seen:
            raise _Damage(f"{_INTEGRITY_FAILURE}: file missing for {go_quote(name)}")


def _gzip_error(error: Exception) -> str:
    """Returns Go's message for the error."""
    if isinstance(error, EOFError):
        return "unexpected EOF"
    if isinstance(error, gzip.BadGzipFile):
        return "gzip: invalid checksum" if "CRC" in str(error) else "gzip: invalid header"
    return f"gzip: corrupt input: {error}"


def _meta(text: bytes) -> ArchiveMeta:
    try:
        fields = json.loads(text)
        servers = (fields.get("Configuration") or {}).get("Servers") or []
        if len(servers) > _SERVERS_MAX:
            raise ValueError("too many servers")
        return ArchiveMeta(
            id=_text(fields, "ID"),
            index=_number(fields, "Index", _INDEX_END),
            term=_number(fields, "Term"),
            configuration=Configuration(tuple(_server(s) for s in servers)),
            configuration_index=_number(fields, "ConfigurationIndex"),
            size=_number(fields, "Size"),
            version=_number(fields, "Version"),
        )
    except (ValueError, TypeError, AttributeError, WireError, RecursionError) as error:
        raise _Damage(f"failed to decode snapshot metadata: {error}") from None


def _number(fields: dict[str, Any], name: str, end: int = 1 << 64) -> int:
    value = fields.get(name) or 0
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 1 << 64:
        raise ValueError(f"{name} is not an unsigned number")
    if value >= end:
        raise ValueError(f"{name} {value} is beyond any log")
    return value


def _text(fields: dict[str, Any], name: str) -> str:
    """Returns a string like Go's decoder: "" if it is missing, and U+FFFD for half a surrogate pair."""
    value = fields.get(name) or ""
    if not isinstance(value, str):
        raise TypeError(f"{name} is not a string")
    return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _server(fields: dict[str, Any]) -> RaftPeer:
    suffrage = Suffrage(_number(fields, "Suffrage"))
    return RaftPeer(suffrage, _text(fields, "ID"), _text(fields, "Address"))
