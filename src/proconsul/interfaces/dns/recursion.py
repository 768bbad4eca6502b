"""Forwards questions about other domains to recursors (`handleRecurse` in agent/dns.go)."""

import logging

from proconsul.interfaces.dns.lookups import MustWait
from proconsul.interfaces.dns.settings import DnsSettings, Exchange, Recursor
from proconsul.util.address import host_port
from proconsul.util.clock import Rng
from proconsul.util.errors import WireError
from proconsul.wire import dns
from proconsul.wire.dns import Name, ResourceRecord

log = logging.getLogger("proconsul.dns")

_RECORDS_MAX = 128
"""How many records of an answer are decoded. The owner of a domain can send thousands. All are forwarded."""
_ANSWERS = frozenset({dns.NOERROR, dns.NXDOMAIN})
"""With any other code, the next recursor is asked."""
IMPORTED_LOOKUPS_MAX = 64
"""The concurrent lookups of names that peers have chosen. Such a name may lead back to us, in a loop."""


class Recursion:
    """Asks the recursors one after the other, and waits `recursor_timeout` for each."""

    def __init__(self, settings: DnsSettings, exchange: Exchange, rng: Rng) -> None:
        self._settings = settings
        self._exchange = exchange
        self._rng = rng
        self._imported_lookups = 0

    @property
    def is_available(self) -> bool:
        """True if there is a recursor."""
        return bool(self._settings.recursors)

    def _in_order(self) -> list[Recursor]:
        recursors = list(self._settings.recursors)
        if self._settings.options.recursor_strategy == "random":
            return self._rng.sample(recursors, len(recursors))
        return recursors

    async def forward(self, request: bytes, question: dns.Question, *, tcp: bool) -> bytes | None:
        """Returns the first usable answer of a recursor, or None.

        The question gets a new random id, because an attacker may know the client's.
        """
        for recursor in self._in_order():
            answer = await self._exchange_with(request, question, recursor, tcp=tcp)
            if answer is None:
                continue
            rcode = answer[3] & dns.RCODE_MASK
            if rcode in _ANSWERS:
                log.debug("recurse succeeded for question: recursor=%s", host_port(recursor))
                return request[:2] + answer[2:]
            log.debug("recurse failed: recursor=%s rcode=%d", host_port(recursor), rcode)
        log.error("all resolvers failed for question from client")
        return None

    async def addresses(self, name: Name, qtype: int, *, now: bool) -> list[ResourceRecord]:
        """Returns the records of an alias for a client's question of `qtype`. Raises `MustWait`.

        A question that names no family, such as SRV, gets IPv6 addresses if there are no others.
        """
        if not self._settings.recursors:
            return []
        if now:
            raise MustWait
        records: list[ResourceRecord] = []
        for family in (qtype,) if qtype in {dns.A, dns.AAAA} else (dns.A, dns.AAAA):
            if (found := await self._resolve(dns.Question(name, family))) is None:
                break
            records = found
            if any(record.rtype == family for record in records):
                break
        return records

    async def _resolve(self, question: dns.Question) -> list[ResourceRecord] | None:
        """Returns the answer of the first recursor that gives one, or None if all fail."""
        request = dns.encode(0, dns.RD, question)
        for recursor in self._in_order():
            answer = await self._exchange_with(request, question, recursor, tcp=False)
            if answer is not None and answer[3] & dns.RCODE_MASK in _ANSWERS:
                return dns.decode(answer, _RECORDS_MAX).answer
        log.error("all resolvers failed for name: name=%s", dns.text_of(question.name))
        return None

    async def imported_addresses(
        self, name: Name, qtype: int, *, now: bool
    ) -> list[ResourceRecord]:
        """Returns the same for an alias that a peer has chosen, but nothing if it leads into our domain."""
        if self._imported_lookups >= IMPORTED_LOOKUPS_MAX:
            return []
        self._imported_lookups += 1
        try:
            records = await self.addresses(name, qtype, now=now)
        finally:
            self._imported_lookups -= 1
        names = [record.name for record in records]
        targets = [record.data[0] for record in records if record.rtype == dns.CNAME]
        is_ours = (
            isinstance(n, tuple) and self._settings.is_in_zone(n) for n in (*names, *targets)
        )
        return [] if any(is_ours) else records

    async def _exchange_with(
        self, request: bytes, question: dns.Question, recursor: tuple[str, int], *, tcp: bool
    ) -> bytes | None:
        own_id = self._rng.getrandbits(16).to_bytes(2, "big")
        timeout = self._settings.options.recursor_timeout_s
        try:
            answer = await self._exchange(own_id + request[2:], recursor, tcp, timeout)
            message = dns.decode(answer, _RECORDS_MAX)
        except (OSError, TimeoutError, WireError) as error:
            log.error("recurse failed: recursor=%s error=%s", host_port(recursor), error)
            return None
        asked = dns.lower(question.name), question.qtype, question.qclass
        if message.question is not None:
            name, qtype, qclass = message.question
            if (dns.lower(name), qtype, qclass) != asked:
                log.error("recurse failed: recursor=%s error=other question", host_port(recursor))
                return None
        return answer
