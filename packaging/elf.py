"""Does what `strip --strip-debug` does, for any 64-bit little-endian machine. See elf(5).

Debugging data are four fifths of conda-forge's Python. Debian's `strip` reads only its own architecture.
Symbols and section headers stay, because profilers need them.
"""

import struct

_MAGIC = b"\x7fELF\x02\x01"
_SEGMENT = struct.Struct("<8xQ16xQ16x")
"""The offset and the size in a program header."""
_SECTION_BYTES = 64
_NO_BITS = 8


def without_debug_sections(content: bytes) -> bytes:
    """Returns the file with empty debugging sections, or unchanged if it is no such ELF file."""
    if not content.startswith(_MAGIC):
        return content
    segments_at, sections_at = struct.unpack_from("<QQ", content, 0x20)
    segment_count, _, section_count, names_index = struct.unpack_from("<4H", content, 0x38)
    segments = content[segments_at : segments_at + segment_count * _SEGMENT.size]
    headers = bytearray(content[sections_at : sections_at + section_count * _SECTION_BYTES])
    (names_at,) = struct.unpack_from("<Q", headers, names_index * _SECTION_BYTES + 24)

    # All that is loaded stays in its place. The sections after it move up.
    loaded_end = max(offset + size for offset, size in _SEGMENT.iter_unpack(segments))
    result = bytearray(content[:loaded_end])
    for header_at in range(0, len(headers), _SECTION_BYTES):
        name, kind, offset, size = struct.unpack_from("<II16xQQ", headers, header_at)
        if kind == _NO_BITS or offset + size <= loaded_end:
            continue
        if content.startswith(b".debug_", names_at + name):
            size = 0
        result += bytes(-len(result) % 8)
        struct.pack_into("<QQ", headers, header_at + 24, len(result), size)
        result += content[offset : offset + size]
    result += bytes(-len(result) % 8)
    struct.pack_into("<Q", result, 0x28, len(result))
    return bytes(result + headers)
