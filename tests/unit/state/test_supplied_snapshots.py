"""A snapshot that a user supplies may not hide a huge or endless row."""

import io
from collections.abc import Iterator
from itertools import chain, repeat
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.domain.base import encode
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.messages import snapshot_record
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.state.errors import FsmError
from proconsul.state.portability import examine
from proconsul.state.restore import ROW_VALUES_MAX
from proconsul.state.snapshot import SnapshotHeader
from proconsul.util.nesting import VALUES_MAX
from proconsul.wire.msgpack import pack
from proconsul.wire.raft import Configuration

BEGINNING = encode(SnapshotHeader()) + bytes([MessageType.REGISTER])
CHECKS = BEGINNING + b"\x81" + pack("Checks")
NESTED = b"\x91" * 2000
TOO_MANY = f"more than {ROW_VALUES_MAX} values"


def empty_maps(count: int) -> bytes:
    return b"\xdd" + count.to_bytes(4, "big") + b"\x80" * count


def entry_with(sources: int) -> bytes:
    entry = b"\x82" + pack("Name") + pack("web") + pack("Sources") + empty_maps(sources)
    return bytes([MessageType.CONFIG_ENTRY]) + snapshot_record("service-intentions", entry)


def carrying(record: bytes) -> bytes:
    return bytes([MessageType.SYSTEM_METADATA]) + pack({"Original": record})


@pytest.mark.parametrize(
    "record",
    [
        pytest.param(entry_with(ROW_VALUES_MAX // 16), id="entry"),
        pytest.param(carrying(b"\0" + empty_maps(ROW_VALUES_MAX)), id="carried"),
        pytest.param(carrying(entry_with(ROW_VALUES_MAX)), id="carried entry"),
        pytest.param(
            bytes([MessageType.CONFIG_ENTRY])
            + snapshot_record("proxy-defaults", empty_maps(ROW_VALUES_MAX)),
            id="wrapped twice",
        ),
        pytest.param(
            bytes([MessageType.PEERING_TRUST_BUNDLE_WRITE]) + pack(b"\x22\0" * 2 * ROW_VALUES_MAX),
            id="protobuf",
        ),
    ],
)
def test_a_byte_field_hides_no_huge_row(record: bytes) -> None:
    with pytest.raises(FsmError, match="which is the limit"):
        examine([encode(SnapshotHeader()) + record])


@pytest.mark.parametrize(
    ("state", "cause"),
    [
        pytest.param(CHECKS + b"\x92\x80", "truncated", id="unfinished"),
        pytest.param(CHECKS + NESTED, "truncated", id="nested without end"),
        pytest.param(CHECKS + empty_maps(ROW_VALUES_MAX // 16), TOO_MANY, id="empty checks"),
        pytest.param(CHECKS + NESTED + empty_maps(ROW_VALUES_MAX), TOO_MANY, id="both"),
    ],
)
def test_inspecting_and_restoring_name_the_cause(
    state: bytes, cause: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with (tmp_path / "file").open("wb") as file:
        write_archive(
            file, ArchiveMeta("1-1-1", 1, 1, Configuration(), 1, len(state)), io.BytesIO(state), 0
        )
    assert main(["snapshot", "inspect", str(tmp_path / "file")]) == 1
    assert cause in capsys.readouterr().err
    with pytest.raises(FsmError, match=cause):
        examine([state])


def test_a_huge_row_is_refused_before_it_has_been_read() -> None:
    filling: Iterator[bytes] = repeat(b"\x80" * (1 << 20), 64)
    with pytest.raises(FsmError, match=TOO_MANY):
        examine(chain([CHECKS + b"\xdd" + (64 << 20).to_bytes(4, "big")], filling))
    assert len(list(filling)) == 63


def test_a_row_with_more_values_than_a_request_may_have_is_restored() -> None:
    service = {"ID": "web", "Service": "web", "Tags": ["t"] * (VALUES_MAX + 1)}
    tables, _ = examine([BEGINNING + pack({"Node": "n", "Address": "::1", "Service": service})])
    assert len(tables.services["n"]["web"].tags) == VALUES_MAX + 1


@pytest.mark.parametrize("kind", ["service-defaults", "proxy-defaults"])
def test_a_large_entry_is_restored(kind: str) -> None:
    entry = pack({"Kind": kind, "Name": "global", "Meta": {"a": "b" * VALUES_MAX}})
    record = bytes([MessageType.CONFIG_ENTRY]) + snapshot_record(kind, entry)
    tables, _ = examine([encode(SnapshotHeader()) + record])
    assert [len(row.meta["a"]) for row in tables.config_entries.values()] == [VALUES_MAX]
