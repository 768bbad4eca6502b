"""Puts names into sentences and commands, so that nobody takes a part of a name for text of ours.

Backticks mark commands in our messages, and operators copy those to a root shell. Names come from
registrations, and may contain anything. So no result of these functions has a backtick or a control
character:

    name                in a sentence              in a command
    web                 web                        web
    a; reboot           "a; reboot"                'a; reboot'
    a`id`               "a\\u0060id\\u0060"          $'a\\x60id\\x60'

Unlike `printable.plain_name`, they keep the name recognisable, and a command still refers to it.
"""

import re
import shlex

_PLAIN_NAME = re.compile(r"[\w.:/@*+=%\[\]-]+|<\w+>")
_UNESCAPED_BYTE = re.compile(rb"[\w ,./:=-]")


def quoted_name(name: str) -> str:
    """Returns a name for a sentence. It gets quotation marks unless it is one ordinary word."""
    return name if _PLAIN_NAME.fullmatch(name) else quoted_string(name)


def quoted_string(string: str) -> str:
    """Returns a string between quotation marks, which nothing in it can end."""
    return '"' + escape_marks(string.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def escape_marks(string: str) -> str:
    """Replaces backticks and unprintable characters by escapes such as `\\u0060`, which JSON also has."""
    if _is_harmless(string):
        return string
    return "".join(char if _is_harmless(char) else f"\\u{ord(char):04x}" for char in string)


def without_marks(message: str) -> str:
    """Returns a message that may contain names as one line without code spans."""
    if _is_harmless(message):
        return message
    return "".join(char if char.isprintable() else " " for char in message.replace("`", "'"))


def shell_word(argument: str) -> str:
    """Returns one word for a shell. A shell that lacks `$'...'` of POSIX.1-2024 also reads one word."""
    if _is_harmless(argument):
        return shlex.quote(argument)
    # A shell would end the word at a NUL, and the rest could be the name of something else.
    data = argument.replace("\0", "\ufffd").encode(errors="replace")
    parts = (
        chr(byte) if _UNESCAPED_BYTE.match(bytes([byte])) else f"\\x{byte:02x}" for byte in data
    )
    return f"$'{''.join(parts)}'"


def _is_harmless(string: str) -> bool:
    return string.isprintable() and "`" not in string
