"""`.directory` is read like all text files. Other encodings are refused, and never garbled."""

from pathlib import Path

import pytest

from proconsul.gitops.directory import MANIFEST, _read_manifest
from proconsul.util.command_errors import CommandError


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_ignored(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / MANIFEST
    path.write_text('{"ID": "shop"}\r\n', encoding=encoding)
    assert _read_manifest(path).id == "shop"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-le"])
def test_another_encoding_is_refused(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / MANIFEST
    path.write_text('{"ID": "shop", "Export": "büro"}', encoding=encoding)
    with pytest.raises(CommandError, match="save it as UTF-8"):
        _read_manifest(path)
