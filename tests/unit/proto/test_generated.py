"""The generated classes and stubs are current, and stored messages keep their bytes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from proconsul import proto
from proconsul.domain.log.messages import MessageType
from proconsul.state import kept
from proconsul.state.fsm import Fsm
from proconsul.util.errors import WireError
from scripts.proto import GENERATED, ROOT, generate
from tests.support.protobuf_wire import field


def _generated(root: Path) -> set[tuple[str, bytes]]:
    paths = (path for pattern in GENERATED for path in root.glob(pattern))
    return {(str(path.relative_to(root)), path.read_bytes()) for path in paths}


def test_generated_files_are_current(tmp_path: Path) -> None:
    generate(tmp_path)
    stale = {name for name, _ in _generated(tmp_path) ^ _generated(ROOT)}
    assert not stale, "run `make proto`"


def test_the_oldest_allowed_protobuf_can_load_the_generated_classes() -> None:
    (needed,) = re.findall(r"Python Version: (\S+)", Path(proto.raft_pb2.__file__).read_text())
    assert f'"protobuf>={needed}"' in (ROOT / "pyproject.toml").read_text()


def test_a_stored_row_keeps_unknown_fields_empty_messages_and_the_order_of_its_map() -> None:
    meta = b"".join(field(5, field(1, key) + field(2, "v")) for key in "zamq")
    known, unknown = field(1, "id") + field(2, "east") + field(4, b"") + meta, field(99, "later")
    fsm = Fsm()
    fsm.apply(7, bytes([MessageType.PEERING_WRITE]) + field(1, known + unknown))
    stored = kept.get(fsm.store.tables, MessageType.PEERING_WRITE, "east")
    assert stored == known + field(6, 1) + field(11, 7) + field(12, 7) + unknown


@pytest.mark.parametrize(
    "data",
    [b"\x0a\x05a", field(1, 1), field(1, b"\xff"), b"\x13" * 50_000 + b"\x14" * 50_000],
    ids=["truncated", "wrong type", "invalid UTF-8", "deep groups"],
)
def test_a_malformed_message_is_a_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        proto.parse(proto.raft_pb2.TransferLeaderRequest, data)
