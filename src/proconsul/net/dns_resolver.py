"""Looks up records with dnspython, which is loaded on first use.

It is for SRV records and for a particular name server. For plain host names, `dns_exchange` uses
`getaddrinfo`, which also reads /etc/hosts.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

lazy import dns.exception
lazy import dns.resolver
lazy from dns.asyncresolver import Resolver
lazy from dns.exception import DNSException
lazy from dns.nameserver import Do53Nameserver

from proconsul.net.dns_exchange import DnsError
from proconsul.runtime.workers import load
from proconsul.util.address import Address

RESOLV_CONF = "/etc/resolv.conf"
TIMEOUT_S = 2.0
"""How long one server may take before the next is asked."""
ATTEMPTS = 2
UDP_BYTES = 1232
"""Our EDNS0 buffer size, with which packets are never fragmented (DNS flag day 2020)."""
RECORDS_MAX = 1024


class StubResolver:
    """Asks `servers`, or those in resolv.conf, which is read again for each question."""

    def __init__(self, servers: Sequence[Address] = (), timeout_s: float = TIMEOUT_S) -> None:
        self._servers = tuple(servers)
        self._timeout_s = timeout_s

    async def addresses(self, name: str, kind: str = "A") -> list[str]:
        """Returns the A or AAAA records of `name`. Raises `DnsError`."""
        return [record.address for record in await self._records(name, kind)]

    async def services(self, name: str) -> list[Address]:
        """Returns the absolute names and ports in SRV records, the best first. Raises `DnsError`."""
        records = await self._records(name, "SRV")
        records.sort(key=lambda r: (r.priority, -r.weight, str(r.target), r.port))
        return [(str(record.target), record.port) for record in records]

    async def _records(self, name: str, kind: str) -> list[Any]:
        await load("dns.asyncresolver")
        resolver = await asyncio.to_thread(self._configure)
        problem = "no such host"
        for candidate in _candidates(name, resolver):
            try:
                return list(await resolver.resolve(candidate, kind))[:RECORDS_MAX]
            except dns.resolver.NXDOMAIN:
                continue
            except dns.resolver.NoAnswer:
                problem = f"no {kind} records"
            except dns.exception.DNSException as error:
                problem = "i/o timeout" if isinstance(error, dns.exception.Timeout) else str(error)
                break
        raise DnsError(f"lookup {name.rstrip('.')}: {problem}")

    def _configure(self) -> Resolver:
        resolver = Resolver(configure=False)
        try:
            resolver.read_resolv_conf(RESOLV_CONF)
        except DNSException, ValueError:
            resolver.nameservers = ["127.0.0.1"]  # the default of resolv.conf(5)
        if self._servers:
            resolver.nameservers = [Do53Nameserver(*server) for server in self._servers]
        resolver.use_edns(payload=UDP_BYTES)
        resolver.timeout = self._timeout_s
        resolver.lifetime = self._timeout_s * ATTEMPTS * len(resolver.nameservers)
        return resolver


def _candidates(name: str, resolver: Resolver) -> list[str]:
    """Applies the search list. dnspython's own search stops at a name that has only other records."""
    if name.endswith("."):
        return [name]
    searched = [
        f"{name}.{suffix}" for suffix in resolver.search or [resolver.domain] if len(suffix) > 1
    ]
    ndots = 1 if resolver.ndots is None else resolver.ndots
    return [name, *searched] if name.count(".") >= ndots else [*searched, name]
