"""Quotes text like Go's `%q`, which many of Consul's messages use, and removes Go's quotes."""

QUOTED_CHARS_MAX = 1024
"""Longer strings are cut, because quoted strings go into messages, and clients often choose them."""
_ESCAPES = {"a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 92, '"': 34}


class _Quoted(dict[int, str]):
    """The quoted form of characters. It does not store new ones, because others choose the text."""

    def __missing__(self, code: int) -> str:
        return _quoted(chr(code))


def _quoted(char: str) -> str:
    if char in '"\\':
        return "\\" + char
    if char.isprintable():
        return char
    return {"\n": "\\n", "\r": "\\r", "\t": "\\t"}.get(char, f"\\x{ord(char):02x}")


_QUOTED = _Quoted({code: _quoted(chr(code)) for code in (*range(256), *range(0xDC80, 0xDD00))})
"""Characters with one byte, and bytes that are not UTF-8."""


def go_quote(text: str) -> str:
    """Returns the text in quotes like Go's %q. Characters that are not printable become escapes.

    A very long text is cut, and followed by three dots.
    """
    if len(text) > QUOTED_CHARS_MAX:
        return f"{go_quote(text[:QUOTED_CHARS_MAX])}..."
    return f'"{text.translate(_QUOTED)}"'


def go_unquote(inside: str, quote: str) -> str | None:
    """Decodes the text between two `quote`s, like Go's `strconv.Unquote`. Returns None if Go refuses it."""
    if quote == "`":
        return inside.replace("\r", "")
    if "\n" in inside:
        return None
    if "\\" not in inside:
        return inside
    out = bytearray()
    at = 0
    while at < len(inside):
        char = inside[at]
        if char != "\\":
            out += char.encode("utf-8", "surrogateescape")
            at += 1
            continue
        escape = inside[at + 1 : at + 2]
        if escape in _ESCAPES and escape:
            out.append(_ESCAPES[escape])
            at += 2
            continue
        size, base, start = {"x": (2, 16, 2), "u": (4, 16, 2), "U": (8, 16, 2)}.get(
            escape, (3, 8, 1)
        )
        digits = inside[at + start : at + start + size]
        if len(digits) != size or not set(digits) <= set(
            "01234567" if base == 8 else "0123456789abcdefABCDEF"
        ):
            return None
        code = int(digits, base)
        if escape in {"u", "U"}:
            if code > 0x10FFFF or 0xD800 <= code < 0xE000:
                return None
            out += chr(code).encode()
        elif code > 255:
            return None
        else:
            out.append(code)
        at += start + size
    return out.decode("utf-8", "surrogateescape")
