"""The one reader of text files."""

import codecs
from pathlib import Path

import pytest

from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError, file_errors

TEXT = 'kind = "a"\nowner = "Zoë"\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        codecs.BOM_UTF16_LE + TEXT.replace("\n", "\r\n").encode("utf-16-le"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r").encode(),
    ],
)
def test_byte_order_marks_and_line_ends_do_not_change_the_text(data: bytes) -> None:
    assert text_file.decode(data, "a.hcl") == TEXT


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (TEXT.encode("cp1252"), 2),
        (codecs.BOM_UTF8 + b"\n\n\xeb", 3),
        (TEXT.encode("utf-16")[:-1], 2),
        ("a = 1".encode("utf-16-le"), 1),
        (TEXT.encode("utf-32"), 1),
    ],
)
def test_another_encoding_is_refused_with_the_file_and_the_line(data: bytes, line: int) -> None:
    with pytest.raises(text_file.NotTextError) as refused:
        text_file.decode(data, "a.hcl")
    assert str(refused.value) == f"a.hcl: line {line} is not UTF-8 text: save it as UTF-8"


def test_a_lossy_read_replaces_bad_bytes() -> None:
    assert text_file.decode(b"Zo\xeb\n", "ca.pem", lossy=True) == "Zo\ufffd\n"


def test_a_command_reports_it_as_any_unreadable_file(tmp_path: Path) -> None:
    (path := tmp_path / "a.hcl").write_bytes(TEXT.encode("cp1252"))
    with pytest.raises(CommandError) as refused, file_errors("Error", path):
        text_file.read(path)
    assert str(refused.value) == f"Error: open {path}: line 2 is not UTF-8 text: save it as UTF-8"


def test_an_endless_file_is_refused() -> None:
    with pytest.raises(OSError, match="larger than 100 bytes"):
        text_file.read("/dev/zero", 100)


def test_a_carriage_return_within_a_line_stays() -> None:
    assert text_file.decode(b"# on web\r today\r\na = 1\n", "a.hcl") == "# on web\r today\na = 1\n"


def test_plain_pem_behind_text_in_utf_16_is_found() -> None:
    data = "# CAs\n".encode("utf-16") + b"\n-----BEGIN CERTIFICATE-----\n"
    assert "\n-----BEGIN CERTIFICATE-----\n" in text_file.decode(data, "ca.pem", lossy=True)
