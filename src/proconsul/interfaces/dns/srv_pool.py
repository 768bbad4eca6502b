"""Draws SRV answers about many instances from records that are encoded only once.

An SRV record's target is never compressed, and its additional records have the target as their name.
So the bytes of each instance are the same at every position, except for one pointer. The number of
instances that fit is computed from their sizes, and equals the result of `reply.trim`.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from proconsul.interfaces.dns.reply import (
    BINARY_BEYOND,
    UDP_BYTES,
    UDP_SPARE,
    DnsReply,
    bytes_max,
    reserved_bytes,
    udp_answers_max,
)
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.interfaces.dns.srv_entries import SrvEntries, SrvEntry
from proconsul.util.clock import Rng
from proconsul.wire import dns

TOTAL_BYTES_MAX = 16_000
"""Pointers cannot refer to later positions."""


class SrvPool(NamedTuple):
    """Everything that all answers to one question have in common."""

    flags: int
    question: bytes
    name_bytes: int
    """The size of the question's name."""
    entries: SrvEntries
    tail: bytes
    tail_count: int
    nominal: int
    """The largest message that the client accepts."""
    plain_max: int
    """The most instances for a client without EDNS0, whose answers are measured uncompressed."""
    truncates: bool

    def draw(self, rng: Rng) -> bytes:
        """Returns an answer without its id."""
        entries = self.entries.all
        base = dns.HEADER_BYTES + len(self.question)
        limit = self.nominal - max(UDP_SPARE, len(self.tail))
        if 0 < self.plain_max < len(entries):
            chosen = rng.sample(entries, self.plain_max)
            sizes = (entry.plain + self.name_bytes for entry in chosen)
            count = _fitting(sizes, limit - base)
            return self._encode(chosen[: max(count, 1)], whole=False)
        everything = base + self.entries.whole
        if everything <= limit:
            return self._encode(rng.sample(entries, len(entries)), whole=True)
        most = len(entries) - (everything - self.nominal <= BINARY_BEYOND)
        chosen = rng.sample(entries, min(most, limit // self.entries.size_min + 1))
        count = _fitting((entry.size for entry in chosen), limit - base)
        return self._encode(chosen[: max(count, 1)], whole=False)

    def _encode(self, chosen: Sequence[SrvEntry], *, whole: bool) -> bytes:
        flags = self.flags
        if len(chosen) < len(self.entries.all) and self.truncates:
            flags |= dns.TC
        offset = dns.HEADER_BYTES + len(self.question)
        more: list[bytes] = []
        for entry in chosen:
            pointer = (0xC000 | offset + entry.target_at).to_bytes(2, "big")
            for record in entry.additional if whole else entry.additional[:1]:
                more += (pointer, record)
            offset += len(entry.record)
        counts = (1, len(chosen), 0, len(more) // 2 + self.tail_count)
        head = b"".join(number.to_bytes(2, "big") for number in (flags, *counts))
        records = [entry.record for entry in chosen]
        return b"".join((head, self.question, *records, *more, self.tail))


def _fitting(sizes: Iterable[int], free_bytes: int) -> int:
    count = 0
    for size in sizes:
        free_bytes -= size
        if free_bytes < 0:
            break
        count += 1
    return count


def srv_pool(
    reply: DnsReply, flags: int, settings: DnsSettings, edns: dns.Edns | None
) -> SrvPool | None:
    """Returns the pool from which a UDP answer was drawn, or None if it is too complex."""
    own = reply.question.name
    entries = reply.entries
    nominal = bytes_max(edns, tcp=False)
    if entries is None or not reply.compress or not own:
        return None
    base = dns.HEADER_BYTES + dns.name_bytes(own) + 4
    largest = dns.name_bytes(own) + entries.plain_max
    total = base + entries.whole
    reserved = reserved_bytes(edns, tcp=False)
    if base + largest > UDP_BYTES - reserved or min(total, nominal) > TOTAL_BYTES_MAX:
        return None
    tail = [record for record in reply.additional if record.rtype == dns.OPT]
    question = dns.encode(0, 0, reply.question)[dns.HEADER_BYTES :]
    encoded_tail = dns.encode(0, 0, None, ((), (), tail))[dns.HEADER_BYTES :]
    plain_max = udp_answers_max(settings) if nominal == UDP_BYTES else 0
    if nominal == UDP_BYTES and plain_max < 1:
        return None
    return SrvPool(
        flags & ~dns.TC,
        question,
        dns.name_bytes(own),
        entries,
        encoded_tail,
        len(tail),
        nominal,
        plain_max,
        settings.options.enable_truncate,
    )
