"""Turns configured entries into addresses. Implements the `Resolver` of `cluster.retry_join`."""

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence
lazy from importlib.metadata import entry_points

from proconsul.cluster.discovery.args import ArgsError, describe, parse
from proconsul.cluster.discovery.dns import DnsProvider, SrvProvider
from proconsul.cluster.discovery.provider import ENTRY_POINTS, DiscoveryError, Provider
from proconsul.cluster.retry_join import GATEWAY_PORT_DEFAULT
from proconsul.net.dns_exchange import DnsError, lookup_host
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import Address, is_ip
lazy from proconsul.cluster.discovery.cloud import CLOUD_PROVIDERS

log = logging.getLogger("proconsul.agent")

DISCOVER_S_MAX = 60.0
"""Time limit of a single lookup."""
ADDRESSES_MAX = 1024


def default_providers() -> list[Provider]:
    """Returns the built-in providers. Those for clouds load the extra `cloud` when they are used."""
    return [DnsProvider(), SrvProvider(), *(make() for make in CLOUD_PROVIDERS)]


_INSTEAD = {
    "k8s": "provider=dns host=NAME.NAMESPACE.svc.cluster.local of a headless Service",
    "mdns": "provider=dns, or the addresses themselves",
}
"""Better advice than the general one for some of go-discover's providers that proconsul lacks."""
_NOT_HERE = frozenset({"k8s", "mdns", "softlayer", "tencentcloud", "triton", "vsphere"})


def _unknown(name: str, known: Iterable[str]) -> str:
    text = f"discover: unknown provider {name}"
    if name not in _NOT_HERE:
        return f"{text}: there are {', '.join(known)}"
    instead = _INSTEAD.get(name, "a name that resolves to all addresses (provider=dns host=NAME)")
    return (
        f"{text}: go-discover has it, but it is not built in here; use {instead}, or install a "
        f"plugin (an entry point of the group {ENTRY_POINTS})"
    )


class Discover:
    """Resolves `provider=...` strings, like go-discover's `Discover`."""

    def __init__(self, providers: Iterable[Provider]) -> None:
        self._providers: Mapping[str, Provider] = {p.name: p for p in providers}

    @property
    def names(self) -> list[str]:
        """The names of the providers."""
        return sorted(self._providers)

    def provider(self, entry: str) -> tuple[Provider, dict[str, str]]:
        """Returns an entry's provider and arguments. Raises `DiscoveryError` with go-discover's text."""
        try:
            args = parse(entry)
        except ArgsError as error:
            raise DiscoveryError(f"discover: {error}") from error
        name = args.get("provider", "")
        if not name:
            raise DiscoveryError("discover: no provider")
        provider = self._providers.get(name)
        if provider is None:
            raise DiscoveryError(_unknown(name, self.names))
        return provider, args

    async def addrs(self, entry: str) -> list[str]:
        """Returns the addresses behind one entry. Raises `DiscoveryError`."""
        provider, args = self.provider(entry)
        name = provider.name
        log.debug('discover: Using provider "%s"', name)
        try:
            async with asyncio.timeout(DISCOVER_S_MAX):
                return (await provider.addrs(args))[:ADDRESSES_MAX]
        except TimeoutError:
            raise DiscoveryError(f"discover-{name}: no response in {DISCOVER_S_MAX:g}s") from None


def installed_discover() -> Discover:
    """Returns a `Discover` with the built-in providers and those of plugins."""
    plugins = [point.load()() for point in entry_points(group=ENTRY_POINTS)]
    return Discover([*default_providers(), *plugins])


class JoinResolver:
    """Implements `Resolver`. Every call looks all entries up again, concurrently."""

    def __init__(
        self, discover: Discover | None = None, *, keeps_gateway_names: bool = False
    ) -> None:
        """By default, the first `provider=` entry loads the installed providers, which take memory.

        `keeps_gateway_names` leaves the lookup of gateways to an HTTP proxy.
        """
        self._keeps_gateway_names = keeps_gateway_names
        self._discover = discover
        self._complaints: dict[str, str] = {}

    async def join_addresses(self, entries: Sequence[str]) -> list[str]:
        """Replaces `provider=` strings by their addresses. Other entries stay unchanged."""
        found = await run_concurrently("discovery", map(self._expand, entries))
        return list(dict.fromkeys(address for some in found for address in some))

    async def gateway_addresses(self, entries: Sequence[str]) -> list[Address]:
        """Returns every address behind the entries. Entries that fail are logged and left out."""
        hosts = await self.join_addresses(entries)
        found = await run_concurrently("discovery", map(self._resolve, hosts))
        return list(dict.fromkeys(address for some in found for address in some))

    async def _expand(self, entry: str) -> list[str]:
        if "provider=" not in entry:
            return [entry]
        self._discover = self._discover or installed_discover()
        try:
            found = await self._discover.addrs(entry)
        except DiscoveryError as error:
            self._complain(describe(entry), str(error))
            return []
        self._complaints.pop(describe(entry), None)
        log.info("Discovered addresses: address=%s found=%s", describe(entry), " ".join(found))
        return found

    async def _resolve(self, entry: str) -> list[Address]:
        try:
            host, port = split_host_port(entry, GATEWAY_PORT_DEFAULT)
            if is_ip(host) or self._keeps_gateway_names:
                return [(host, port)]
            found = await lookup_host(host)
        except (DnsError, ValueError) as error:
            self._complain(entry, str(error))
            return []
        self._complaints.pop(entry, None)
        return [(address, port) for address in found]

    def _complain(self, entry: str, reason: str) -> None:
        """Logs each reason once, because entries are looked up every few seconds."""
        if self._complaints.get(entry) != reason:
            self._complaints[entry] = reason
            log.error("Cannot discover address: address=%s error=%s", entry, reason)


def split_host_port(entry: str, default: int) -> Address:
    """Splits `host`, `host:port`, `v6`, `[v6]` or `[v6]:port`. Raises ValueError."""
    text = entry.strip()
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")) or not is_ip(host):
            raise ValueError(f"{entry!r} is not a bracketed IPv6 address")
        return host, _port(rest[1:], entry) if rest else default
    if text.count(":") > 1:
        if not is_ip(text):
            raise ValueError(f"{entry!r} has too many colons")
        return text, default
    host, colon, port = text.partition(":")
    if not host:
        raise ValueError(f"{entry!r} has no host")
    return host, _port(port, entry) if colon else default


def _port(text: str, entry: str) -> int:
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 65536):
        raise ValueError(f"{entry!r} has an invalid port")
    return int(text)
