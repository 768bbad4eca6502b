"""The queries by which proxies learn how to call a peer, reduced to what is safe to give Envoy.

A peer chooses everything in these responses. It must not choose which queries a proxy runs, since a proxy's
first configuration waits for all of them. So host names are resolved within the query that has found them.

See docs/design/peering.md.
"""

import asyncio
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from ipaddress import ip_address
from itertools import islice

from msgspec import Struct

from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.virtual_ips import TAG
from proconsul.domain.options import ServiceDumpRequest, ServiceSpecificRequest
from proconsul.domain.peering.imported_names import ImportedNames, imported_names
from proconsul.domain.peering.requests import PeeringQuery
from proconsul.domain.peering.resources import INSTANCES_MAX
from proconsul.domain.peering.trust import bundle_problem
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.registrations import endpoints_of
from proconsul.mesh.envoy.tls import PeerTrust
from proconsul.mesh.proxycfg.address_rules import PEERING_DESTINATIONS
from proconsul.mesh.proxycfg.callers import WITHOUT_PEERING
from proconsul.mesh.proxycfg.fetch import UNKNOWN_KIND_S
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.net.local_addresses import is_routable, parse_ip
from proconsul.net.outbound import addresses_of
from proconsul.pki.certificates import readable_certificates
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.workers import compute
from proconsul.util.address import host_port
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, map_rows

HOST_NAMES_MAX = 16
"""The most names that are resolved for one result. They are those of the peer's mesh gateways."""
ADDRESSES_MAX = 64
"""The limit for one service, or for the servers of one peer."""
LOOKUP_TIMEOUT_S = 2.0
REFRESH_NS = 5_000_000_000
"""A result with host names is fetched and resolved again after this time."""
REFUSED_NAMES = "its server name or its SPIFFE IDs are invalid, or not in the peer's trust domain"
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)

type Endpoints = tuple[ClusterEndpoint, ...]


class CalledPeer(Struct, frozen=True):
    """The roots of a peer, or why there are none."""

    roots: PeerTrust | None = None
    problem: str = ""
    is_peered: bool = True
    """False without a bundle. Unlike `roots`, the peer cannot switch this on and off."""


class ImportedService(Struct, frozen=True):
    """A service of a peer. Its endpoints are the peer's mesh gateways, by their IP addresses."""

    names: ImportedNames | None = None
    endpoints: Endpoints = ()
    virtual_ip: str = ""
    is_refused: bool = False
    """True if the service has instances, but none with usable names."""


async def trust(query: ProxyQuery, peer: str, own_domains: tuple[str, ...]) -> CalledPeer:
    """Returns the roots that verify a peer. Changes come from the leader, so that a deletion arrives."""
    request = PeeringQuery(name=peer)
    is_first = query.value is None
    try:
        response = await query.next(methods.PEERING_TRUST_BUNDLE, request, allow_stale=is_first)
    except WITHOUT_PEERING:
        found = CalledPeer(
            problem="the servers lack cluster peering, or have it off", is_peered=False
        )
        await asyncio.sleep(UNKNOWN_KIND_S if query.value == found else 0)
        query.index = 0
        return found
    if (bundle := response.bundle) is None:
        return CalledPeer(
            problem="no active peering has this name, see `peering list`", is_peered=False
        )
    roots = await compute(partial(readable_certificates, bundle.root_pems or ()))
    if problem := bundle_problem(replace(bundle, root_pems=roots), own_domains):
        return CalledPeer(problem=f"its trust bundle is refused, because {problem}")
    return CalledPeer(PeerTrust(peer, bundle.trust_domain, "".join(sorted(roots))))


async def service(query: ProxyQuery, peer: str, name: str) -> ImportedService:
    """Returns one imported service."""
    request = ServiceSpecificRequest(service_name=name, connect=True, peer_name=peer)
    rows = (await query.next(methods.HEALTH_SERVICE_NODES, request)).nodes or ()
    key = go_lower(name)
    before = query.value or ImportedService()
    found = (await _imported(query, peer, rows, [before])).get(key, ImportedService())
    # Listeners and clusters depend on the names, and must stay while the peer replaces its gateways.
    return replace(found, names=found.names or before.names)


async def services(query: ProxyQuery, peer: str) -> dict[str, ImportedService]:
    """Returns all services that are imported from a peer, by their names in lower case."""
    request = ServiceDumpRequest(
        service_kind=catalog.CONNECT_PROXY, use_service_kind=True, peer_name=peer
    )
    rows = (await query.next(methods.INTERNAL_SERVICE_DUMP, request)).imported_nodes or ()
    return await _imported(query, peer, rows, (query.value or {}).values())


async def _imported(
    query: ProxyQuery,
    peer: str,
    rows: Iterable[catalog.CheckServiceNode],
    before: Iterable[ImportedService],
) -> dict[str, ImportedService]:
    found = await run_steps(_by_service(peer, rows))
    endpoints = {key: row.endpoints for key, row in found.items()}
    query.wait_ns = REFRESH_NS if has_host_names(endpoints.values()) else WAIT_NS
    resolved = await resolve(peer, endpoints, (row.endpoints for row in before))
    return {key: replace(row, endpoints=resolved[key]) for key, row in found.items()}


def _by_service(
    peer: str, rows: Iterable[catalog.CheckServiceNode]
) -> Steps[dict[str, ImportedService]]:
    grouped: dict[str, list[catalog.CheckServiceNode]] = {}
    for row in islice(rows, INSTANCES_MAX):
        # A server without peering ignores the peer's name, and responds with the local service.
        if go_lower(row.service.peer_name or "") == go_lower(peer):
            grouped.setdefault(catalog.connect_target(row.service), []).append(row)
    found = {}
    for name in sorted(grouped.keys() - {""}):
        found[name] = _service_of(name, grouped[name][:ADDRESSES_MAX])
        yield
    return found


def _service_of(name: str, rows: Sequence[catalog.CheckServiceNode]) -> ImportedService:
    metas = (row.service.connect.peer_meta or catalog.PeerMeta() for row in rows)
    if (names := next(filter(None, (imported_names(name, meta) for meta in metas)), None)) is None:
        return ImportedService(is_refused=True)
    # Our servers write this tag. With the tag `virtual`, a peer could claim any address of ours.
    tagged = (rows[0].service.tagged_addresses or {}).get(TAG)
    ip = parse_ip(tagged.address) if tagged else None
    virtual_ip = "" if ip is None else str(ip)
    return ImportedService(names, endpoints_of(rows, wan=True), virtual_ip)


def has_host_names(groups: Iterable[Endpoints]) -> bool:
    """Returns True if the result of `resolve` may change although its input does not."""
    return bool(_host_names(groups))


def _host_names(groups: Iterable[Endpoints]) -> list[str]:
    hosts = {row.host for group in groups for row in group}
    return sorted(host for host in hosts if _HOST_NAME.fullmatch(host) and parse_ip(host) is None)


async def resolve(
    peer: str, groups: Mapping[str, Endpoints], before: Iterable[Endpoints]
) -> dict[str, Endpoints]:
    """Returns the endpoints by their canonical IP addresses, and drops the invalid ones.

    Envoy would accept any address from DNS, including our own. A name keeps the addresses that it had
    `before` while it cannot be resolved. As in Envoy, IPv4 is preferred.
    """
    known: dict[str, set[str]] = {}
    for row in {row for group in before for row in group if row.name}:
        known.setdefault(row.name, set()).add(row.host)

    async def look_up(name: str) -> None:
        with suppress(OSError, ValueError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                found = set(await addresses_of(name, f"peer {peer}"))
            preferred = [address for address in found if ":" not in address] or found
            known[name] = set(sorted(preferred)[:ADDRESSES_MAX])

    await run_concurrently("lookups", map(look_up, _host_names(groups.values())[:HOST_NAMES_MAX]))
    distinct = list(set(groups.values()))
    resolved = await run_steps(map_rows(distinct, partial(_by_address, addresses=known)))
    by_group = dict(zip(distinct, resolved, strict=True))
    return {key: by_group[group] for key, group in groups.items()}


def _by_address(endpoints: Endpoints, addresses: Mapping[str, set[str]]) -> Endpoints:
    found = {
        replace(row, host=str(ip), name=row.host if row.host in addresses else "")
        for row in endpoints
        for ip in map(parse_ip, addresses.get(row.host, (row.host,)))
        if ip is not None and 0 < row.port < 65536
    }
    return tuple(sorted(found)[:ADDRESSES_MAX])


def reachable(
    peer: str,
    endpoints: Collection[ClusterEndpoint],
    own_address: str,
    inputs: ProxyInputs,
    is_ours: Callable[[ClusterEndpoint], bool] = lambda _: False,
) -> Endpoints:
    """Leaves out the addresses that lead to the proxy's own machine or link, where a call could loop.

    A proxy whose agent advertises a loopback address has all its neighbours on that machine.
    """
    own_ip = parse_ip(own_address)
    is_on_one_machine = own_ip is not None and own_ip.is_loopback
    refused = {
        row
        for row in endpoints
        if is_ours(row)
        or not (is_routable(row.host) or (is_on_one_machine and ip_address(row.host).is_loopback))
    }
    if first := min(refused, default=None):  # one line, since the peer decides how many there are
        part = f"the address {host_port((first.host, first.port))} of the peer {peer}"
        reason = "it is local to us, so the peer has to advertise another one"
        if is_ours(first):
            reason += f", unless you list a shared host in {PEERING_DESTINATIONS}"
        inputs.leave_out(part, reason)
    return tuple(row for row in endpoints if row not in refused)
