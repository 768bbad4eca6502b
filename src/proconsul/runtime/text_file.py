"""The one reader of text that people save: UTF-8, or UTF-16 with a byte order mark, as PowerShell writes.

No encoding is guessed, because a wrong guess changes names silently, and a rule that denies "büro/" would
then deny nothing. This is not for values of keys, which are bytes, nor for formats that only we write.
"""

import codecs
import errno
import os
import re
import sys

BYTES_MAX = 16 << 20
"""No configuration or secret is larger. A larger file is probably a device or a log."""
STANDARD_INPUT = "standard input"
_WIDE = re.compile(r"\0.\0", re.DOTALL)
"""UTF-32, and UTF-16 without a mark, decode without an error, but every second character is null."""


class NotTextError(OSError):
    """A file is in another encoding. It is an `OSError`, so callers report it as any unreadable file."""

    def __init__(self, name: object, line: int) -> None:
        super().__init__(errno.EILSEQ, f"line {line} is not UTF-8 text: save it as UTF-8", name)

    def __str__(self) -> str:  # type: ignore[explicit-override]  # Its import would slow every command.
        return f"{self.filename}: {self.strerror}"


def read(path: str | os.PathLike[str], bytes_max: int = BYTES_MAX, *, lossy: bool = False) -> str:
    """Returns the text of a file or a pipe, like `decode`. Raises `OSError`, also above the limit."""
    with open(path, "rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise OSError(errno.EFBIG, f"The file is larger than {bytes_max} bytes", os.fspath(path))
    return decode(data, os.fspath(path), lossy=lossy)


def read_argument(path: str, *, lossy: bool = False) -> str:
    """Returns the text of a file that a command line names, where `-` means standard input.

    There is no limit, because an export of keys can have any size.
    """
    if path == "-":
        return decode(sys.stdin.buffer.read(), STANDARD_INPUT, lossy=lossy)
    with open(path, "rb") as file:
        return decode(file.read(), path, lossy=lossy)


def decode(data: bytes, name: object, *, lossy: bool = False) -> str:
    """Returns the text without its byte order mark, and with "\\n" as line end. Raises `NotTextError`.

    `lossy` replaces bad bytes instead. It is for formats that ignore free text and otherwise are ASCII,
    such as PEM.
    """
    # In a bundle that `cat` has joined, the first mark says nothing about the later blocks.
    has_plain_pem = lossy and b"-----BEGIN " in data
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) and not has_plain_pem
    encoding = "utf-16" if is_utf16 else "utf-8-sig"
    errors = "replace" if lossy else "strict"
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, "replace")
        raise NotTextError(name, before.count("\n") + 1) from None
    if not lossy and (wide := _WIDE.search(text)):
        raise NotTextError(name, text.count("\n", 0, wide.start()) + 1)
    # Beside line feeds, a single carriage return is a part of a value or a comment.
    return text.replace("\r\n" if "\n" in text else "\r", "\n")
