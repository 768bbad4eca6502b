"""Collects the cluster peers whose calls a proxy accepts (docs/design/peering.md).

A peer without a usable trust bundle is left out. It then has no filter chain, and no intention matches it.
"""

import asyncio
from collections.abc import Collection
from copy import replace
from functools import partial
from operator import attrgetter

from msgspec import Struct

from proconsul.domain import errors
from proconsul.domain.peering.requests import ServiceBundlesQuery
from proconsul.domain.peering.trust import bundle_problem
from proconsul.domain.peering.types import TrustBundle
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.tls import PeerTrust, ProxyTrust
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import RETRY_S_MAX, WAIT_NS, ProxyQuery
from proconsul.pki.certificates import readable_certificates
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.gocase import go_lower

FIRST_RESULT_S = 5.0
"""How long the first configuration of a proxy waits for a query about peers. Without the result, a running
Envoy loses its connections from peers. Servers without peering refuse the query immediately."""
REROUTED_S = 10.0
"""How much later than this proxy a gateway may learn that a route has changed."""
WITHOUT_PEERING = (errors.UnknownMethodError, errors.PeeringDisabledError)
"""The errors of servers that have no peers."""


class _Callers(Struct, frozen=True):
    trusted: tuple[PeerTrust, ...] = ()
    """Oldest first."""
    left_out: tuple[tuple[str, str], ...] = ()
    """The other peers, each with the reason."""


def calling_peers(
    inputs: ProxyInputs, trust: ProxyTrust, service: str, kind: str = ""
) -> tuple[PeerTrust, ...]:
    """Returns the peers to which a service is exported. With the `kind` of a mesh gateway, it returns all.

    It waits at most `FIRST_RESULT_S`. So call it only once the servers have answered another query, or
    an agent that starts during an outage would take the peers away from a running Envoy.
    """
    found = inputs.get_section(f"the peers of {service}", _callers, service, kind, trust.domains)
    for part, reason in found.left_out if found else ():
        inputs.leave_out(part, reason)
    return found.trusted if found else ()


async def _callers(
    query: ProxyQuery, service: str, kind: str, own_domains: tuple[str, ...]
) -> _Callers:
    """As with intentions, changes come from the leader, so that a deletion always arrives."""
    query.make_optional(FIRST_RESULT_S)
    request = ServiceBundlesQuery(service_name=service, kind=kind)
    try:
        response = await query.next(
            methods.PEERING_TRUST_BUNDLES, request, allow_stale=query.value is None
        )
    except WITHOUT_PEERING:
        found = _Callers()
        retry_s = fetch.UNKNOWN_KIND_S
    except errors.PermissionDeniedError:
        reason = (
            f"the proxy's token may not read trust bundles, so give it service:write on {service}"
        )
        found = _Callers(left_out=(("every peer", reason),))
        retry_s = RETRY_S_MAX
    else:
        found = _Callers()
        if response.bundles:
            found = await compute(partial(_evaluate, response.bundles, own_domains))
        return _with_rerouted(query, found, response.exports_version)
    if query.value == found:
        await asyncio.sleep(retry_s)
    query.index = 0
    return found


def _with_rerouted(query: ProxyQuery, found: _Callers, exports_version: str) -> _Callers:
    """Keeps a peer for a while if only a route has stopped leading here, since gateways may still use it."""
    is_same = query.value and exports_version and exports_version == query.cursor
    names = {peer.name for peer in found.trusted}
    now = asyncio.get_running_loop().time()
    gone = [peer for peer in query.value.trusted if peer.name not in names] if is_same else []
    ends = {peer.name: query.deadlines.get(peer.name, now + REROUTED_S) for peer in gone}
    query.deadlines = {name: end for name, end in ends.items() if now < end}
    query.cursor = exports_version
    query.wait_ns = int(REROUTED_S * 1e9) if query.deadlines else WAIT_NS
    kept = (peer for peer in gone if peer.name in query.deadlines)
    return replace(found, trusted=(*found.trusted, *kept))


def _evaluate(bundles: list[TrustBundle], own_domains: Collection[str]) -> _Callers:
    trusted: list[PeerTrust] = []
    left_out: list[tuple[str, str]] = []
    for bundle in sorted(bundles, key=attrgetter("create_index", "peer_name")):
        name = go_lower(bundle.peer_name)
        roots = readable_certificates(bundle.root_pems or ())
        part = f"the peer {name!r}"
        if not (is_valid_sni(name) and name.replace("-", "").replace("_", "").isalnum()):
            left_out.append((part, "its name is not valid in a server name, so peer again"))
        elif problem := bundle_problem(replace(bundle, root_pems=roots), own_domains):
            left_out.append((part, f"its trust bundle is refused, because {problem}"))
        else:
            partition = bundle.exported_partition.lower()
            trusted.append(PeerTrust(name, bundle.trust_domain, "".join(sorted(roots)), partition))
    return _Callers(tuple(trusted), tuple(left_out))
