"""Records of Raft's log in LMDB with their checksums, and the check of all records at the start.

A value begins with the CRC-32 of key and value: 4 bytes, big-endian.
"""

import os
import resource
import struct
import zlib
from pathlib import Path
from typing import Any, NoReturn

import lmdb

from proconsul.wire.raft import decode_entry

FORMAT = 3
"""The format of a log. Format 1 had no checksums, and format 2 no journal."""
WITHOUT_JOURNAL = 2
FORMAT_KEY = b"Format"
HARD_KEY = b"HardState"
JOURNAL_KEY = b"Journal"
_ENGINE = 0
"""LMDB 0.9. The library also bundles 1.0, which writes other pages than those that this module checks."""
_META_BYTES = 152
"""The length of a meta page up to the end of the transaction's number (MDB_meta in lmdb.h, 64 bits)."""
MAP_BYTES = 64 << 20
"""The initial size of LMDB's map."""


class DamagedError(Exception):
    """A record differs from what was written."""


def open_environment(path: Path, map_bytes: int = MAP_BYTES) -> Any:
    """Opens the environment in the directory `path`. Raises `lmdb.Error`."""
    return lmdb.open(
        str(path), map_size=map_bytes, max_dbs=4, mode=0o600, max_readers=16, lib_version=_ENGINE
    )


def pad_truncated_file(env: Any, path: Path) -> None:
    """Extends a file that lost its end, after a full disk or a repair, with zeros.

    Reading a mapped page beyond the end of the file would kill the process (SIGBUS), whereas LMDB reports
    zeros as corrupt. An intact file may also be a little short, because LMDB does not write pages that were
    allocated and freed in the same transaction. A short file is therefore no reason to refuse it.
    """
    needed = (env.info()["last_pgno"] + 1) * env.stat()["psize"]
    file = path / "data.mdb"
    if file.stat().st_size < needed:
        os.truncate(file, needed)


def put(txn: Any, table: Any, key: bytes, value: bytes) -> None:
    """Writes a value with its checksum."""
    checksum = zlib.crc32(value, zlib.crc32(key)).to_bytes(4, "big")
    txn.put(key, checksum + value, db=table)


def get(txn: Any, table: Any, key: bytes) -> memoryview | None:
    """Returns a value; None if it is missing.

    In a transaction with buffers, it is valid until the transaction ends.
    """
    value = txn.get(key, db=table)
    if value is None:
        return None
    data = memoryview(value)
    if zlib.crc32(data[4:], zlib.crc32(key)) != int.from_bytes(data[:4], "big"):
        number = f"entry {int.from_bytes(key, 'big')}" if len(key) == 8 else key.decode()
        raise DamagedError(f"the checksum of {number} is wrong")
    return data[4:]


def check_in_child(path: Path, writing: int, lock: int) -> NoReturn:
    """Checks the log in the child process. Writes a problem to the pipe and exits with an error."""
    code = 1
    try:
        os.close(lock)  # the lock must end with the parent
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.dup2(
            os.open(os.devnull, os.O_WRONLY), 2
        )  # the messages of LMDB's assertions would not help
        _check_heads(path / "data.mdb")
        env = open_environment(path)
        pad_truncated_file(env, path)
        logs, conf = (env.open_db(name) for name in (b"logs", b"conf"))
        with env.begin(buffers=True) as txn:
            if txn.get(FORMAT_KEY, db=conf) is not None:
                _check(txn, logs, conf)
        code = 0
    except Exception as error:  # noqa: BLE001 - reported to the parent
        os.write(writing, str(error).encode())
    finally:
        os._exit(code)


def _check_heads(file: Path) -> None:
    """Checks LMDB's two meta pages. They are written alternately, and the one with the higher number is
    valid.

    A wrong number would silently revert the last transaction.
    """
    with open(file, "rb") as data:
        head = data.read(_META_BYTES)
        (size,) = struct.unpack_from("=I", head, 40)
        data.seek(size)
        numbers = [
            struct.unpack_from("=Q", page, 144)[0] for page in (head, data.read(_META_BYTES))
        ]
    if numbers[0] % 2 or abs(numbers[0] - numbers[1]) != 1:
        raise DamagedError(f"its last two transactions have the numbers {numbers}")


def _check(txn: Any, logs: Any, conf: Any) -> None:
    """Checks that every record is as it was written, and that none is missing."""
    number = int.from_bytes(get(txn, conf, FORMAT_KEY) or b"", "big")
    if number not in (WITHOUT_JOURNAL, FORMAT):
        return  # the parent refuses this
    crc32 = zlib.crc32
    expected = last_term = 0
    with txn.cursor(db=logs) as cursor:
        for key, value in cursor:
            if len(key) != 8 or crc32(value[4:], crc32(key)) != int.from_bytes(value[:4], "big"):
                raise DamagedError(f"the checksum of entry {int.from_bytes(key, 'big')} is wrong")
            index = int.from_bytes(key, "big")
            if expected and index != expected:
                raise DamagedError(f"entry {expected} is missing, {index} follows")
            expected = index + 1
        if cursor.last():
            last_term = decode_entry(cursor.value()[4:]).term
    hard = get(txn, conf, HARD_KEY)
    if last_term > (0 if hard is None else int.from_bytes(hard[:8], "big")):
        raise DamagedError("the server's term and vote are missing")
