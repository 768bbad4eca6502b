"""`.directory` is UTF-8, with or without a byte order mark. Other bytes are refused, and never garbled."""

from __future__ import annotations

from pathlib import Path

import pytest

from proconsul.gitops.directory import MANIFEST, _read_manifest
from proconsul.util.command_errors import CommandError


def test_a_byte_order_mark_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / MANIFEST
    path.write_text('{"ID": "shop"}\r\n', encoding="utf-8-sig")
    assert _read_manifest(path).id == "shop"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_another_encoding_is_refused(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / MANIFEST
    path.write_text('{"ID": "shop", "Export": "büro"}', encoding=encoding)
    with pytest.raises(CommandError, match="is damaged"):
        _read_manifest(path)
