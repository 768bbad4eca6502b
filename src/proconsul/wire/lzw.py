"""LZW in both directions, like Go's `compress/lzw` with LSB bit order and 8-bit literals.

Codes start with 9 bits and grow to 12. Code 256 clears the table, and 257 ends the stream. The encoder clears
the table before it would assign code 4,095. It writes the same bytes as Consul 1.8 (Go 1.14). Newer versions
of Go begin with a clear code, which only costs 9 bits.
"""

from proconsul.util.errors import WireError
from proconsul.util.steps import Steps, run_to_completion

_CLEAR = 256
_EOF = 257
_FIRST = 258
_WIDTH_MIN = 9
_WIDTH_MAX = 12
_CODE_MAX = (1 << _WIDTH_MAX) - 1
_STEP_BYTES = 8192
"""How much is compressed in one step, in less than a millisecond."""
_LITERALS = [bytes((i,)) for i in range(256)] + [b"", b""]


def compress(data: bytes) -> bytes:
    """Encodes `data` in one call. It takes about 0.1 microseconds per byte."""
    return run_to_completion(compress_steps(data))


def compress_steps(data: bytes) -> Steps[bytes]:
    """Encodes `data` in steps."""
    out = bytearray()
    bits = n_bits = 0
    width = _WIDTH_MIN
    overflow = 1 << _WIDTH_MIN
    high = _EOF
    table: dict[int, int] = {}
    lookup = table.get
    code = -1
    for start in range(0, len(data), _STEP_BYTES):
        if start:
            yield
        for literal in data[start : start + _STEP_BYTES]:
            if code < 0:
                code = literal
                continue
            key = code << 8 | literal
            found = lookup(key)
            if found is not None:
                code = found
                continue
            bits |= code << n_bits
            n_bits += width
            if n_bits >= 64:
                out += (bits & 0xFFFFFFFFFFFFFFFF).to_bytes(8, "little")
                bits >>= 64
                n_bits -= 64
            code = literal
            high += 1
            if high == overflow:
                width += 1
                overflow <<= 1
            if high == _CODE_MAX:
                bits |= _CLEAR << n_bits
                n_bits += width
                width = _WIDTH_MIN
                overflow = 1 << _WIDTH_MIN
                high = _EOF
                table.clear()
                continue
            table[key] = high
    if code >= 0:
        bits |= code << n_bits
        n_bits += width
        high += 1
        if high == overflow:
            width += 1
        if high == _CODE_MAX:
            bits |= _CLEAR << n_bits
            n_bits += width
            width = _WIDTH_MIN
    bits |= _EOF << n_bits
    n_bits += width
    out += bits.to_bytes((n_bits + 7) // 8, "little")
    return bytes(out)


def decompress(data: bytes, size_max: int) -> bytes:
    """Decodes a stream up to its end code. As in Go, later bytes are ignored.

    Raises `WireError` for an invalid code, a missing end, or more than `size_max` bytes of output.
    """
    stream = Decompressor()
    out = stream.feed(data, size_max)
    if not stream.ended:
        raise WireError("lzw: truncated")
    return out


class Decompressor:
    """Decodes a stream that arrives in chunks. It takes about 0.4 microseconds per byte of input."""

    __slots__ = ("_bits", "_last", "_n_bits", "_table", "_width", "ended")

    def __init__(self) -> None:
        self._table = _LITERALS.copy()
        self._width = _WIDTH_MIN
        self._last: bytes | None = None
        self._bits = self._n_bits = 0
        """Bits that are read and not decoded yet. Between two chunks, there are fewer than `_width`."""
        self.ended = False
        """True after the end code."""

    def feed(self, data: bytes | memoryview, size_max: int) -> bytes:
        """Returns the output for `data`, at most `size_max` bytes. Raises `WireError`."""
        out = bytearray()
        table = self._table
        last = self._last
        width = self._width
        bits = self._bits
        n_bits = self._n_bits
        overflow = 1 << width
        mask = overflow - 1
        position = 0
        while not self.ended:
            if n_bits < width:
                chunk = data[position : position + 8]
                if not chunk:
                    break
                if len(out) > size_max:
                    raise WireError(f"lzw: more than {size_max} bytes of output")
                bits |= int.from_bytes(chunk, "little") << n_bits
                n_bits += len(chunk) * 8
                position += 8
                continue
            code = bits & mask
            bits >>= width
            n_bits -= width
            if code == _CLEAR:
                del table[_FIRST:]
                width = _WIDTH_MIN
                mask = (1 << _WIDTH_MIN) - 1
                overflow = 1 << _WIDTH_MIN
                last = None
                continue
            if code == _EOF:
                self.ended = True
                break
            known = len(table)
            if code < known:
                entry = table[code]
            elif code == known and last is not None and known <= _CODE_MAX:
                entry = last + last[:1]
            else:
                raise WireError("lzw: invalid code")
            out += entry
            if last is not None and known <= _CODE_MAX:
                table.append(last + entry[:1])
                if known + 1 == overflow and width < _WIDTH_MAX:
                    width += 1
                    overflow <<= 1
                    mask = overflow - 1
            last = entry
        if len(out) > size_max:
            raise WireError(f"lzw: more than {size_max} bytes of output")
        self._last = last
        self._width = width
        self._bits = bits
        self._n_bits = n_bits
        return bytes(out)
