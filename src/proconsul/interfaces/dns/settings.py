"""The settings of the DNS interface."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from proconsul.util import defaults
from proconsul.wire import dns

Recursor = tuple[str, int]
"""Address and port of a name server to which questions about other domains are forwarded."""

Exchange = Callable[[bytes, Recursor, bool, float], Awaitable[bytes]]
"""(message, server, over TCP, seconds) -> the server's answer. Raises `OSError`, `TimeoutError`."""


@dataclass(frozen=True)
class DnsSettings:
    """`dns_config` and the other settings of DNS. TTLs are in whole seconds, as in messages."""

    datacenter: str
    node_name: str
    domain: dns.Name
    """In lower case."""
    alt_domain: dns.Name = ()
    """Empty if there is none."""
    recursors: tuple[Recursor, ...] = ()
    recursor_timeout_s: float = defaults.DNS_RECURSOR_TIMEOUT_S
    shuffles_recursors: bool = False
    allow_stale: bool = True
    max_stale_ns: int = int(defaults.DNS_STALE_MAX_S) * 10**9
    a_record_limit: int = 0
    udp_answer_limit: int = defaults.DNS_UDP_ANSWER_LIMIT
    disable_compression: bool = False
    enable_truncate: bool = False
    only_passing: bool = False
    node_ttl: int = 0
    service_ttl: Mapping[str, int] = field(default_factory=dict)
    """TTLs by service name. A name that ends with `*` is a prefix."""
    node_meta_txt: bool = True
    use_cache: bool = False
    cache_max_age_ns: int = 0
    soa_refresh: int = defaults.DNS_SOA_REFRESH_S
    soa_retry: int = defaults.DNS_SOA_RETRY_S
    soa_expire: int = defaults.DNS_SOA_EXPIRE_S
    soa_min_ttl: int = 0
    translate_wan_addrs: bool = False

    @cached_property
    def domain_text(self) -> str:
        """The domain as text, with its final dot."""
        return dns.text_of(self.domain)

    @cached_property
    def _prefixes(self) -> list[tuple[str, int]]:
        found = [(k[:-1], ttl) for k, ttl in self.service_ttl.items() if k.endswith("*")]
        return sorted(found, key=lambda item: -len(item[0]))

    def ttl_of(self, service: str) -> int:
        """Returns the service's own TTL, else that of the longest matching prefix, else 0."""
        if not self.service_ttl:
            return 0
        if not service.endswith("*") and (own := self.service_ttl.get(service)) is not None:
            return own
        return next((ttl for prefix, ttl in self._prefixes if service.startswith(prefix)), 0)
