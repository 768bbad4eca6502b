"""Handles DNS messages: decides which are answered, forwarded, refused or ignored.

It follows miekg/dns's server and `ServeMux` with the handlers of `agent/dns.go`.
"""

import logging
from collections.abc import Callable, Coroutine, Hashable
from dataclasses import replace
from typing import Any
from weakref import WeakValueDictionary

from proconsul.agent.agent import Agent
from proconsul.interfaces.dns.answer_cache import AnswerCache, question_key
from proconsul.interfaces.dns.lookups import Calls, Lookups, MustWait
from proconsul.interfaces.dns.recursion import Recursion
from proconsul.interfaces.dns.reply import DnsReply
from proconsul.interfaces.dns.resolver import DnsRequest, ZoneResolver
from proconsul.interfaces.dns.settings import DnsSettings, Exchange
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.util.clock import Rng
from proconsul.util.errors import WireError
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously
from proconsul.wire import dns

log = logging.getLogger("proconsul.dns")

QUERY = 0
NOTIFY = 4
_ADDITIONALS_MAX = 2
_SCOPELESS = frozenset({dns.NXDOMAIN, dns.SERVFAIL, dns.REFUSED, dns.NOTIMP})
"""Answers that are valid for clients of all subnets, whichever one the question names."""

type DnsOutcome = bytes | Coroutine[Any, Any, bytes | None] | None


class _Repeats:
    """Equal questions that could not be answered synchronously.

    They are answered one after the other, so that the first answer is soon in the cache for the rest. If they
    were computed together, none would finish while further ones keep arriving.
    """

    def __init__(self) -> None:
        self.semaphore = FairSemaphore(1)
        self.need_others = False
        """True if the last answer needed other servers. Such answers are made concurrently."""


class DnsServer:
    """Answers messages. `token()` is the agent's token for users, `clock()` is monotonic seconds."""

    def __init__(
        self,
        agent: Agent,
        settings: DnsSettings,
        exchange: Exchange,
        token: Callable[[], str],
        rng: Rng,
        clock: Callable[[], float],
        unix_s: Callable[[], float],
    ) -> None:
        self._agent = agent
        self._exchange = exchange
        self._token = token
        self._rng = rng
        self._clock = clock
        self._unix_s = unix_s
        self._calls = Calls(agent)
        self._repeats = WeakValueDictionary[Hashable, _Repeats]()
        self.reconfigure(settings)

    def reconfigure(self, settings: DnsSettings) -> None:
        """Uses other settings from now on."""
        self._settings = settings
        self._recursion = Recursion(settings, self._exchange, self._rng)
        self._resolver = ZoneResolver(settings, self._recursion, self._rng, self._unix_s)
        swapped = replace(settings, domain=settings.alt_domain, alt_domain=settings.domain)
        self._alt_resolver = ZoneResolver(swapped, self._recursion, self._rng, self._unix_s)
        self._labels = (("node", settings.node_name),)
        self._cache = AnswerCache(self._agent, settings, self._token, self._rng, self._clock)

    def handle(
        self, data: bytes, source_ip: str, tcp: bool, token: str | None = None
    ) -> DnsOutcome:
        """Returns the answer, None for no answer, or a coroutine that has to run as a task.

        `token` replaces the agent's. Only the answers for the agent's token are cached.
        """
        if self._settings.options.allow_stale and token is None:
            started = self._clock()
            kept = self._cache.get(data, tcp)
            if kept is not None:
                self._record_time("consul.dns.domain_query", started)
                return kept
        try:
            message_id, flags, counts = dns.peek_header(data)
        except WireError:
            return None
        if flags & dns.QR:
            return None
        opcode = (flags & dns.OPCODE_MASK) >> 11
        if opcode not in {QUERY, NOTIFY}:
            return dns.encode(message_id, _error_flags(flags, dns.NOTIMP, opcode), None)
        if counts.questions != 1 or max(counts[1:3]) > 1 or counts[3] > _ADDITIONALS_MAX:
            return dns.encode(message_id, _error_flags(flags, dns.FORMERR, QUERY), None)
        try:
            message = dns.decode(data)
        except WireError:
            return dns.encode(message_id, _error_flags(flags, dns.FORMERR, QUERY), None)
        if message.question is None:
            return dns.encode(message_id, _reply_flags(flags, dns.REFUSED), None)
        token = self._token() if token is None else token
        return self._route(data, message, message.question, source_ip, tcp, token)

    def _route(
        self,
        data: bytes,
        message: dns.Message,
        question: dns.Question,
        source: str,
        tcp: bool,
        token: str,
    ) -> DnsOutcome:
        settings = self._settings
        name = dns.lower(question.name)
        is_reverse = name[-1:] == (b"arpa",)
        is_ours = _within(name, settings.domain) or _within(name, settings.alt_domain)
        # DS records of our domain belong to the parent zone.
        parent = question.qtype == dns.DS and self._recursion.is_available
        if parent or not (is_reverse or is_ours):
            if not self._recursion.is_available:
                flags = _reply_flags(message.flags, dns.REFUSED)
                return dns.encode(message.id, flags, question, compress=False)
            return self._recurse(data, message, question, tcp)
        work = self._resolve_pointer if is_reverse and not is_ours else self._resolve
        lookups = Lookups(self._calls, settings, token, now=True)
        request = DnsRequest(question, message.edns, tcp, source, lookups)
        try:
            if (answer := run_synchronously(work(data, message, request))) is not WOULD_WAIT:
                return answer
        except MustWait:
            pass
        lookups = Lookups(self._calls, settings, token, now=False)
        return work(data, message, request._replace(lookups=lookups))

    async def _resolve(
        self, data: bytes, message: dns.Message, request: DnsRequest
    ) -> bytes | None:
        is_shared = request.lookups.token == self._token()
        if request.lookups.now or not is_shared or self._agent.state_version() is None:
            return await self._build_answer(data, message, request)
        key = question_key(data), request.tcp
        repeats = self._repeats.setdefault(key, _Repeats())
        try:
            async with repeats.semaphore.slot(request.source_ip):
                if self._settings.options.allow_stale and (
                    cached := self._cache.get(data, request.tcp)
                ):
                    return cached
                if not repeats.need_others:
                    return await self._build_answer(data, message, request)
            return await self._build_answer(data, message, request)
        finally:
            repeats.need_others = not request.lookups.is_own

    def _resolver_of(self, name: dns.Name) -> ZoneResolver:
        """Answers use the domain of their question. If one domain contains the other, the longer counts."""
        domain = self._settings.domain
        alternative = self._settings.alt_domain
        if not alternative or not _within(name := dns.lower(name), alternative):
            return self._resolver
        is_nested = len(domain) > len(alternative) and _within(name, domain)
        return self._resolver if is_nested else self._alt_resolver

    async def _build_answer(self, data: bytes, message: dns.Message, request: DnsRequest) -> bytes:
        started = self._clock()
        version = self._cache.version()
        reply = DnsReply(request.question, not self._settings.options.disable_compression)
        is_global = await self._resolver_of(request.question.name).answer(request, reply)
        self._record_time("consul.dns.domain_query", started)
        answer = self._encode(message, reply, is_global=is_global)
        is_current = request.lookups.is_own and version == self._cache.version()
        if is_current and request.lookups.token == self._token() and reply.rcode != dns.SERVFAIL:
            views = request.lookups.dependencies
            self._cache.put(data, request.tcp, reply, answer, message.edns, views)
        return answer

    async def _resolve_pointer(
        self, data: bytes, message: dns.Message, request: DnsRequest
    ) -> bytes | None:
        started = self._clock()
        reply = DnsReply(request.question, not self._settings.options.disable_compression)
        found = await self._resolver.pointer(request, reply)
        self._record_time("consul.dns.ptr_query", started)
        if found:
            return self._encode(message, reply, is_global=True)
        if self._recursion.is_available and request.lookups.now:
            raise MustWait
        return await self._recurse(data, message, request.question, request.tcp)

    async def _recurse(
        self, data: bytes, message: dns.Message, question: dns.Question, tcp: bool
    ) -> bytes | None:
        answer = await self._recursion.forward(data, question, tcp=tcp)
        if answer is not None:
            return answer
        additional = [dns.opt_record(message.edns)] if message.edns is not None else []
        flags = _reply_flags(message.flags, dns.SERVFAIL) | dns.RA
        return dns.encode(message.id, flags, question, ((), (), additional))

    def _encode(self, message: dns.Message, reply: DnsReply, *, is_global: bool) -> bytes:
        edns = message.edns
        if edns is not None:
            everyone = is_global or reply.rcode in _SCOPELESS or edns.subnet is None
            scope = 0 if everyone or edns.subnet is None else edns.subnet.source_prefix
            reply.additional.append(dns.opt_record(edns, scope=scope))
        flags = _reply_flags(message.flags, reply.rcode) | dns.AA
        if self._recursion.is_available:
            flags |= dns.RA
        if reply.truncated:
            flags |= dns.TC
        sections = (reply.answer, reply.authority, reply.additional)
        try:
            return dns.encode(message.id, flags, reply.question, sections, compress=reply.compress)
        except WireError as error:
            log.warning("failed to respond: error=%s", error)
            return dns.encode(message.id, _reply_flags(message.flags, dns.SERVFAIL), reply.question)

    def _record_time(self, name: str, started: float) -> None:
        self._agent.metrics.sample(name, (self._clock() - started) * 1000, self._labels)


def _within(name: dns.Name, domain: dns.Name) -> bool:
    return bool(domain) and name[-len(domain) :] == domain


def _reply_flags(flags: int, rcode: int) -> int:
    kept = flags & dns.OPCODE_MASK
    if not kept:
        kept = flags & (dns.RD | dns.CD)
    return dns.QR | kept | rcode


def _error_flags(flags: int, rcode: int, opcode: int) -> int:
    kept = flags & (dns.TC | dns.RD | dns.RA | dns.AD | dns.CD)
    return dns.QR | kept | opcode << 11 | rcode
