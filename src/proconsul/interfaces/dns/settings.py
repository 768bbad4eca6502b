"""The settings of the DNS interface."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cached_property

from proconsul.settings.dns import Dns
from proconsul.wire import dns

type Recursor = tuple[str, int]
"""Address and port of a name server to which questions about other domains are forwarded."""

type Exchange = Callable[[bytes, Recursor, bool, float], Awaitable[bytes]]
"""(message, server, over TCP, seconds) -> the server's answer. Raises `OSError`, `TimeoutError`."""


@dataclass(frozen=True)
class DnsSettings:
    """`dns_config` as `options`, with parsed domains and resolved recursors. Add no setting here."""

    datacenter: str
    node_name: str
    domain: dns.Name
    """In lower case."""
    alt_domain: dns.Name = ()
    """Empty if there is none."""
    recursors: tuple[Recursor, ...] = ()
    options: Dns = field(default_factory=Dns)
    translate_wan_addrs: bool = False

    @cached_property
    def node_ttl(self) -> int:
        """In whole seconds, as in messages."""
        return int(self.options.node_ttl_s)

    @cached_property
    def max_stale_ns(self) -> int:
        return int(self.options.max_stale_s * 1e9)

    @cached_property
    def service_ttl(self) -> dict[str, int]:
        return {name: int(ttl_s) for name, ttl_s in self.options.service_ttl_s.items()}

    @cached_property
    def domain_text(self) -> str:
        """The domain as text, with its final dot."""
        return dns.text_of(self.domain)

    @cached_property
    def _prefixes(self) -> list[tuple[str, int]]:
        found = [(k[:-1], ttl) for k, ttl in self.service_ttl.items() if k.endswith("*")]
        return sorted(found, key=lambda item: -len(item[0]))

    def is_in_zone(self, name: dns.Name) -> bool:
        """Returns True if a name is one of our domains, or below one."""
        name = dns.lower(name)
        return any(zone and name[-len(zone) :] == zone for zone in (self.domain, self.alt_domain))

    def ttl_of(self, service: str) -> int:
        """Returns the service's own TTL, else that of the longest matching prefix, else 0."""
        if not self.service_ttl:
            return 0
        if not service.endswith("*") and (own := self.service_ttl.get(service)) is not None:
            return own
        return next((ttl for prefix, ttl in self._prefixes if service.startswith(prefix)), 0)
