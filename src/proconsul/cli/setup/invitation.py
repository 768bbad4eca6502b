"""Reads the invitation of `setup -join` from the argument, a file, a pipe or the terminal."""

import os
import select
import sys
import termios
import tty
from collections.abc import Sequence
from contextlib import suppress

from proconsul.domain.enrolment.invitations import LINE_PREFIX, InvitationLine
from proconsul.domain.errors import DomainError
from proconsul.runtime import text_file
from proconsul.util.command_errors import file_errors

PAUSE_S = 2.0
"""How long the rest of a paste may take to arrive after the end of a line."""
_END_OF_INPUT = b"\x04"
_CONTINUATIONS = bytes(range(0x80, 0xC0))
"""The bytes after the first one of a character in UTF-8."""


def read_invitation(source: str) -> InvitationLine:
    """Raises `CommandError`, or `DomainError` for a damaged invitation."""
    if source == "-" and sys.stdin.isatty():
        return _from_terminal(sys.stdin.fileno())
    if source == "-" or (source.startswith("@") and LINE_PREFIX not in source):
        path = source.removeprefix("@")
        with file_errors("Cannot read the invitation", path):
            source = text_file.read_argument(path)
    return InvitationLine.parse(source)


def _from_terminal(terminal: int) -> InvitationLine:
    """Reads without an echo. `getpass` would discard all lines but the first of a wrapped invitation."""
    before = termios.tcgetattr(terminal)
    tty.setcbreak(terminal, termios.TCSADRAIN)
    try:
        print("Paste the invitation (it is not shown): ", end="", file=sys.stderr, flush=True)
        pasted = b""
        while chunk := os.read(terminal, 4096).removesuffix(_END_OF_INPUT):
            pasted = _edited(pasted, chunk, before[tty.CC])
            if pasted.endswith((b"\r", b"\n")):
                with suppress(DomainError):
                    return _parse(pasted)
                if not select.select([terminal], [], [], PAUSE_S)[0]:
                    break
        return _parse(pasted)
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, before)  # The shell must not get the rest.
        print(file=sys.stderr)


def _edited(pasted: bytes, typed: bytes, keys: Sequence[bytes]) -> bytes:
    """Applies backspace and Ctrl-U. The terminal's own editing would cut off a long line."""
    text = bytearray(pasted)
    for byte in typed:
        if byte in keys[termios.VERASE] + b"\b":
            text = text.rstrip(_CONTINUATIONS)[:-1]
        elif byte in keys[termios.VKILL]:
            text.clear()
        else:
            text.append(byte)
    return bytes(text)


def _parse(pasted: bytes) -> InvitationLine:
    return InvitationLine.parse(text_file.decode(pasted, text_file.STANDARD_INPUT, lossy=True))
