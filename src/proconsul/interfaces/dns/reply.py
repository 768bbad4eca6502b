"""An answer in progress, and how it is reduced to the allowed size (`trimDNSResponse` in agent/dns.go)."""

from collections.abc import Sequence
from itertools import chain

from msgspec import Struct, field

from proconsul.interfaces.dns.instances import TCP_SRV_RECORDS_MAX, InstanceRecords
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.interfaces.dns.srv_entries import SrvEntries
from proconsul.wire import dns
from proconsul.wire.dns import Name, ResourceRecord

UDP_ANSWERS_MAX = 8
"""The most records of an answer over UDP without EDNS0. The configuration can only lower it."""
UDP_BYTES = 512
DATAGRAM_BYTES_MAX = 65467
"""What fits into an IP packet with the longest headers."""
TCP_BYTES = 65523
TCP_RECORDS_MAX = 4096
SRV_BYTES_MIN = 18
"""The size of an SRV record without its target, whose name is never compressed."""
RECORD_BYTES_MIN = 12
"""The size of a record without its data, if its name is compressed."""
BYTES_BEYOND = 256
"""How far an answer may exceed its limit before it is reduced."""
BINARY_BEYOND = 100
"""If an answer exceeds its limit by more than this, records are not removed one by one."""
_ROUGHNESS = 64
UDP_SPARE = 7


class DnsReply(Struct):
    """The sections of one answer. Records without a name have the name of the question."""

    question: dns.Question
    compress: bool = True
    rcode: int = dns.NOERROR
    truncated: bool = False
    answer: list[ResourceRecord] = field(default_factory=list)
    authority: list[ResourceRecord] = field(default_factory=list)
    additional: list[ResourceRecord] = field(default_factory=list)
    is_repeatable: bool = True
    """True if all clients with the same question may get this answer until the state changes."""
    pool: Sequence[InstanceRecords] = ()
    """The instances from which the answer was drawn at random, if it has only their addresses."""
    drawn: int = 0
    """The number of instances that were drawn."""
    entries: SrvEntries | None = None
    """The encoded instances from which SRV records were drawn, if they are simple enough."""
    choices: int = 0
    """The number of instances from which the answer was drawn."""

    def size(self, compress: bool, at_most: int) -> int:
        """Returns the bytes of the message. They are exact only if it exceeds `at_most` uncompressed."""
        own = self.question.name
        records = [*self.answer, *self.authority, *self.additional]
        total = _empty_bytes(self) + sum(_sizes(self, records, compress=False))
        if not compress or total <= at_most:
            return total
        if own and all(row.name is None and isinstance(row.data[-1], bytes) for row in records):
            # All records refer only to the question's name.
            return total - len(records) * (dns.name_bytes(own) - dns.POINTER_BYTES)
        return _empty_bytes(self) + sum(_sizes(self, records, compress=True))


def udp_answers_max(settings: DnsSettings) -> int:
    """Returns the most records of an answer over UDP, for clients without EDNS0."""
    return min(UDP_ANSWERS_MAX, settings.options.udp_answer_limit)


def bytes_max(edns: dns.Edns | None, *, tcp: bool) -> int:
    """Returns the largest size of an answer."""
    if tcp:
        return TCP_BYTES
    return min(max(UDP_BYTES, edns.udp_bytes if edns is not None else 0), DATAGRAM_BYTES_MAX)


def reserved_bytes(edns: dns.Edns | None, *, tcp: bool) -> int:
    """Returns how much of the largest size must stay free. The OPT record is added after trimming."""
    opt_bytes = 0 if edns is None else dns.record_bytes(dns.opt_record(edns), ())
    return max(opt_bytes, 0 if tcp else UDP_SPARE)


def addresses_max(
    question: dns.Question, edns: dns.Edns | None, size: int, *, tcp: bool, compress: bool
) -> int:
    """Returns how many records with addresses of `size` bytes fit.

    If the size is 0, addresses differ in size and the result is a little too high.
    """
    free_bytes = bytes_max(edns, tcp=tcp) - reserved_bytes(edns, tcp=tcp)
    free_bytes -= dns.HEADER_BYTES + dns.name_bytes(question.name) + 4
    if not size or not compress:
        return free_bytes // (RECORD_BYTES_MIN + 4) + 1
    return max(free_bytes // (RECORD_BYTES_MIN + size), 1)


def trim(
    reply: DnsReply, settings: DnsSettings, edns: dns.Edns | None, *, tcp: bool, dropped: bool
) -> None:
    """Removes what does not fit, and marks the answer as truncated if the settings ask for that.

    `dropped` means that records were left out before.
    """
    before = len(reply.answer)
    if tcp:
        srv = reply.question.qtype == dns.SRV
        del reply.answer[TCP_SRV_RECORDS_MAX if srv else TCP_RECORDS_MAX :]
        # As in Consul, records that exceed this limit do not count as truncated.
        before = len(reply.answer)
        _fit(reply, TCP_BYTES - reserved_bytes(edns, tcp=True), TCP_BYTES, reply.compress)
    else:
        at_most = bytes_max(edns, tcp=False)
        compress = reply.compress
        limit = udp_answers_max(settings)
        if at_most == UDP_BYTES and before > limit:
            compress = False
            known = _Additional.of(reply)
            del reply.answer[max(limit, 0) :]
            known.sync(reply)
        _fit(reply, at_most - reserved_bytes(edns, tcp=False), at_most, compress)
    trimmed = dropped or len(reply.answer) < before
    if trimmed and settings.options.enable_truncate:
        reply.truncated = True


def _fit(reply: DnsReply, limit: int, nominal: int, compress: bool) -> None:
    """Removes records until the answer fits. At least one stays, whatever its size."""
    if len(reply.answer) <= 1 or reply.size(False, 0) <= limit:
        return
    known = _Additional.of(reply)
    while len(reply.answer) > 1:
        over = _estimate_bytes(reply, compress) - nominal
        if over <= BINARY_BEYOND + _ROUGHNESS:
            over = reply.size(compress, limit) - nominal
            if over <= limit - nominal:
                return
        count = -1
        if over > BINARY_BEYOND:
            count = _count_fitting(reply, nominal, known, compress)
        del reply.answer[count:]
        known.sync(reply)


def _estimate_bytes(reply: DnsReply, compress: bool) -> int:
    """Returns the size as if each record's own name were compressed. It is usually a lower bound."""
    if not compress:
        return reply.size(False, 0)
    records = chain(reply.answer, reply.authority, reply.additional)
    return _empty_bytes(reply) + sum(map(_short_bytes, records))


def _empty_bytes(reply: DnsReply) -> int:
    return dns.HEADER_BYTES + dns.name_bytes(reply.question.name) + 4


def _short_bytes(record: ResourceRecord) -> int:
    return RECORD_BYTES_MIN + dns.data_bytes(record)


def _count_fitting(reply: DnsReply, at_most: int, known: _Additional, compress: bool) -> int:
    """Returns how many records fit together with the additional ones. It corrects an estimate."""
    whole = reply.answer

    def size(count: int) -> int:
        reply.answer = whole[:count]
        known.sync(reply)
        return reply.size(compress, 0)

    records = [*whole, *reply.additional]
    sizes = dict(zip(map(id, records), _sizes(reply, records, compress), strict=True))
    count = 0
    free_bytes = at_most - _empty_bytes(reply)
    counted: set[Name] = set()
    for record in whole:
        free_bytes -= sum(sizes[id(part)] for part in (record, *known.needed(record, counted)))
        if free_bytes < 0:
            break
        count += 1
    try:
        while count > 0 and size(count) > at_most:
            count -= 1
        while count < len(whole) and size(count + 1) <= at_most:
            count += 1
    finally:
        reply.answer = whole
    return count


def _sizes(reply: DnsReply, records: Sequence[ResourceRecord], compress: bool) -> list[int]:
    if compress:
        return dns.record_sizes(reply.question, records)
    own = reply.question.name
    return [dns.record_bytes(record, own) for record in records]


class _Additional(Struct):
    """The additional records by name. Of those, an answer keeps the ones that it refers to."""

    by_name: dict[Name, ResourceRecord]

    @classmethod
    def of(cls, reply: DnsReply) -> _Additional:
        """Returns the first of the reply's additional records for each name."""
        own = reply.question.name
        records = reply.additional[::-1]
        return cls(
            {dns.lower(own if record.name is None else record.name): record for record in records}
        )

    def sync(self, reply: DnsReply) -> None:
        """Gives the reply those additional records that its answer refers to."""
        if self.by_name:
            resolved: set[Name] = set()
            reply.additional = [
                more for record in reply.answer for more in self.needed(record, resolved)
            ]

    def needed(self, record: ResourceRecord, resolved: set[Name]) -> list[ResourceRecord]:
        """Returns the records that `record` refers to. Names in `resolved` are skipped, others are added."""
        needed: list[ResourceRecord] = []
        if record.rtype != dns.SRV:
            return needed
        target = dns.lower(srv_target(record))
        while target not in resolved:
            resolved.add(target)
            found = self.by_name.get(target)
            if found is None:
                break
            needed.append(found)
            if found.rtype != dns.CNAME:
                break
            target = dns.lower(srv_target(found))
        return needed


def srv_target(record: ResourceRecord) -> Name:
    """Returns the name to which an SRV or CNAME record leads."""
    last = record.data[-1]
    return last if isinstance(last, tuple) else ()
