"""Discovery by DNS, without a cloud: our own provider `dns`, and go-discover's `srv`."""

import ipaddress
from collections.abc import Mapping

from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.net.dns_exchange import DnsError, lookup_host
from proconsul.net.dns_resolver import TIMEOUT_S, StubResolver
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import parse_duration

_KINDS = ("A", "AAAA", "SRV")


class DnsProvider:
    """`provider=dns host=... [type=A|AAAA|SRV] [port=N] [resolver=ip:port] [timeout=2s]`."""

    name = "dns"

    async def addrs(self, args: Mapping[str, str]) -> list[str]:
        """Returns addresses, with a port if one is known. Raises `DiscoveryError`."""
        host = args.get("host", "")
        kind = args.get("type", "").upper()
        if not host:
            raise DiscoveryError("discover-dns: host is required")
        if kind and kind not in _KINDS:
            raise DiscoveryError(f"discover-dns: type {kind!r} is none of {', '.join(_KINDS)}")
        port = args.get("port", "")
        if port and not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
            raise DiscoveryError(f"discover-dns: port {port!r} is not a port")
        resolver = _resolver(args, "discover-dns")
        try:
            if kind == "SRV":
                return await self._services(resolver, host)
            if not kind and not args.get("resolver"):
                found = await lookup_host(host)
            else:
                found = await resolver.addresses(host, kind or "A")
        except DnsError as error:
            raise DiscoveryError(f"discover-dns: {error}") from error
        return [host_port((address, int(port))) if port else address for address in found]

    @staticmethod
    async def _services(resolver: StubResolver, name: str) -> list[str]:
        """Resolves the targets of SRV records. Targets without an address are left out."""
        out: list[str] = []
        failure: DnsError | None = None
        for target, port in await resolver.services(name):
            for kind in ("A", "AAAA"):
                try:
                    found = await resolver.addresses(target, kind)
                except DnsError as error:
                    failure = error
                else:
                    out += [host_port((address, port)) for address in found]
        if not out and failure is not None:
            raise failure
        return list(dict.fromkeys(out))


class SrvProvider:
    """go-discover's `srv`. It looks up `_service._proto.domain` and returns the records' names and ports."""

    name = "srv"

    async def addrs(self, args: Mapping[str, str]) -> list[str]:
        """Returns `name:port` of each SRV record. Raises `DiscoveryError`."""
        service = args.get("service", "")
        domain = args.get("domain", "")
        if not service or not domain:
            raise DiscoveryError("discover-srv: service or domain is required")
        resolver = _resolver(args, "discover-srv")
        name = f"_{service}._{args.get('proto') or 'tcp'}.{domain}"
        try:
            found = await resolver.services(name)
        except DnsError as error:
            raise DiscoveryError(str(error)) from error
        return [f"{target}:{port}" for target, port in found]


def _resolver(args: Mapping[str, str], provider: str) -> StubResolver:
    timeout_s = TIMEOUT_S
    if text := args.get("timeout"):
        try:
            timeout_s = parse_duration(text)
        except (ProconsulError, ValueError) as error:
            raise DiscoveryError(f"{provider}: timeout {text!r} is not a duration") from error
    server = args.get("resolver", "")
    if not server:
        return StubResolver((), timeout_s)
    host, colon, port = server.rpartition(":")
    if not colon or (":" in host and not host.startswith("[")):
        host = server
        port = "53"
    try:
        literal = str(ipaddress.ip_address(host.strip("[]")))
        return StubResolver([(literal, int(port))], timeout_s)
    except ValueError:
        raise DiscoveryError(f"{provider}: resolver {server!r} is not ip:port") from None
