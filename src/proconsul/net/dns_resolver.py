"""A small DNS client: it asks recursive name servers over UDP, and over TCP if an answer is truncated.

For plain host names, `dns_exchange` uses `getaddrinfo`, which also reads /etc/hosts. This client
is for SRV records, which `getaddrinfo` cannot return, and for asking a particular server. It follows RFC
1035, with EDNS0 (RFC 6891).
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from pathlib import Path

import dnslib
from msgspec import Struct

from proconsul.net.dns_exchange import DnsError, over_tcp, over_udp
from proconsul.util.address import Address, host_port

RESOLV_CONF = Path("/etc/resolv.conf")
TIMEOUT_S = 2.0
"""How long one server may take before the next is asked."""
ATTEMPTS = 2
UDP_BYTES = 1232
"""Our EDNS0 buffer size, with which packets are never fragmented (DNS flag day 2020)."""
ALIASES_MAX = 16
RECORDS_MAX = 1024
NXDOMAIN = 3


class SrvRecord(Struct, frozen=True):
    """An SRV record (RFC 2782). `target` has no final dot."""

    priority: int
    weight: int
    port: int
    target: str


class ResolvConf(Struct, frozen=True):
    """The settings in resolv.conf(5)."""

    servers: tuple[Address, ...] = (("127.0.0.1", 53),)
    search: tuple[str, ...] = ()
    ndots: int = 1


def read_resolv_conf(path: Path = RESOLV_CONF) -> ResolvConf:
    """Reads the present settings. Returns defaults if the file is missing."""
    try:
        text = path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ResolvConf()
    servers: list[Address] = []
    search: tuple[str, ...] = ()
    ndots = 1
    for line in text.splitlines():
        match line.split():
            case ["nameserver", host, *_]:
                servers.append((host, 53))
            case ["search" | "domain", *names]:
                search = tuple(names)
            case ["options", *options]:
                found = [o.removeprefix("ndots:") for o in options if o.startswith("ndots:")]
                ndots = int(found[-1]) if found and found[-1].isdigit() else ndots
            case _:
                continue
    return ResolvConf(tuple(servers[:3]) or ResolvConf().servers, search, ndots)


class StubResolver:
    """Asks `servers`, or those in resolv.conf, which is read again for each question."""

    def __init__(self, servers: Sequence[Address] = (), timeout_s: float = TIMEOUT_S) -> None:
        self._servers, self._timeout_s = tuple(servers), timeout_s

    async def addresses(self, name: str, kind: str = "A") -> list[str]:
        """Returns the A or AAAA records of `name`. Raises `DnsError`."""
        return [str(record) for record in await self._records(name, kind)]

    async def services(self, name: str) -> list[SrvRecord]:
        """Returns the SRV records of `name`, the best first. Raises `DnsError`."""
        found = [
            SrvRecord(r.priority, r.weight, r.port, str(r.target).rstrip("."))
            for r in await self._records(name, "SRV")
        ]
        return sorted(found, key=lambda r: (r.priority, -r.weight, r.target, r.port))

    async def _records(self, name: str, kind: str) -> list[dnslib.RD]:
        conf = await asyncio.to_thread(read_resolv_conf)
        error: DnsError | None = None
        for candidate in _candidates(name, conf):
            try:
                return await self._ask_servers(candidate, kind, self._servers or conf.servers)
            except DnsError as failure:
                error = error or failure
                if not failure.is_missing:
                    break
        raise error or DnsError(f"lookup {name}: no such host", is_missing=True)

    async def _ask_servers(
        self, name: str, kind: str, servers: Sequence[Address]
    ) -> list[dnslib.RD]:
        failure = "no name server"
        for server in list(servers) * ATTEMPTS:
            try:
                return _answers(await self._exchange(name, kind, server), name, kind)
            except TimeoutError:
                failure = f"on {host_port(server)}: i/o timeout"
            except OSError as error:
                failure = f"on {host_port(server)}: {error.strerror or error}".lower()
            except DnsError as error:
                if error.is_missing:
                    raise
                failure = f"on {host_port(server)}: {error}"
        raise DnsError(f"lookup {name} {failure}")

    async def _exchange(self, name: str, kind: str, server: Address) -> dnslib.DNSRecord:
        try:
            question = dnslib.DNSRecord(
                dnslib.DNSHeader(id=secrets.randbelow(65536), rd=1),
                q=dnslib.DNSQuestion(name, getattr(dnslib.QTYPE, kind)),
                ar=[dnslib.EDNS0(udp_len=UDP_BYTES)],
            )
            packed = question.pack()
        except (ValueError, UnicodeError) as error:
            raise DnsError(f"lookup {name}: not a domain name") from error

        def is_answer(data: bytes) -> bool:
            return _is_answer_to(question, _parse(data))

        async with asyncio.timeout(self._timeout_s):
            answer = _parse(await over_udp(packed, server, is_answer))
            if answer.header.tc:
                answer = _parse(await over_tcp(packed, server, is_answer))
        return answer


def _candidates(name: str, conf: ResolvConf) -> list[str]:
    """Returns the names to try, according to the search list in resolv.conf(5)."""
    bare = name.rstrip(".")
    if name.endswith("."):
        return [bare]
    searched = [f"{bare}.{suffix.strip('.')}" for suffix in conf.search if suffix.strip(".")]
    return [bare, *searched] if bare.count(".") >= conf.ndots else [*searched, bare]


def _parse(data: bytes) -> dnslib.DNSRecord:
    try:
        return dnslib.DNSRecord.parse(data)
    except (dnslib.DNSError, ValueError) as error:
        raise DnsError("malformed answer") from error


def _answers(answer: dnslib.DNSRecord, name: str, kind: str) -> list[dnslib.RD]:
    if answer.header.rcode == NXDOMAIN:
        raise DnsError(f"lookup {name}: no such host", is_missing=True)
    if answer.header.rcode:
        code = answer.header.rcode
        raise DnsError(f"server answered {dnslib.RCODE.get(code, code)}")
    wanted = getattr(dnslib.QTYPE, kind)
    names = {_canonical(name)}
    for _ in range(ALIASES_MAX):
        aliases = {
            _canonical(str(rr.rdata.label))
            for rr in answer.rr
            if rr.rtype == dnslib.QTYPE.CNAME and _canonical(str(rr.rname)) in names
        }
        if aliases <= names:
            break
        names |= aliases
    found = [rr for rr in answer.rr if rr.rtype == wanted and _canonical(str(rr.rname)) in names]
    if not found:
        raise DnsError(f"lookup {name}: no {kind} records", is_missing=True)
    return [rr.rdata for rr in found[:RECORDS_MAX]]


def _canonical(name: str) -> str:
    return name.rstrip(".").lower()


def _is_answer_to(question: dnslib.DNSRecord, answer: dnslib.DNSRecord) -> bool:
    return (
        answer.header.qr == 1
        and answer.header.id == question.header.id
        and len(answer.questions) == 1
        and answer.q.qtype == question.q.qtype
        and _canonical(str(answer.q.qname)) == _canonical(str(question.q.qname))
    )
