"""The generated classes and stubs are current, and malformed messages are refused."""

import re
from pathlib import Path

import pytest

from proconsul import proto
from proconsul.proto import raft_pb2
from proconsul.util.errors import WireError
from scripts.proto import GENERATED, ROOT, generate
from tests.support.protobuf_wire import field


def _generated(root: Path) -> set[tuple[str, bytes]]:
    paths = (path for pattern in GENERATED for path in root.glob(pattern))
    return {(str(path.relative_to(root)), path.read_bytes()) for path in paths}


@pytest.mark.ci
def test_generated_files_are_current(tmp_path: Path) -> None:
    generate(tmp_path)
    stale = {name for name, _ in _generated(tmp_path) ^ _generated(ROOT)}
    assert not stale, "run `make proto`"


def test_the_oldest_allowed_protobuf_can_load_the_generated_classes() -> None:
    (needed,) = re.findall(r"Python Version: (\S+)", Path(raft_pb2.__file__).read_text())
    assert f'"protobuf>={needed}"' in (ROOT / "pyproject.toml").read_text()


@pytest.mark.parametrize(
    "data",
    [b"\x0a\x05a", field(1, 1), field(1, b"\xff"), b"\x13" * 50_000 + b"\x14" * 50_000],
    ids=["truncated", "wrong type", "invalid UTF-8", "deep groups"],
)
def test_a_malformed_message_is_a_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        proto.parse(raft_pb2.TransferLeaderRequest, data)
