"""Collects the cluster peers whose calls a proxy accepts (ADR 46).

A peer without a usable trust bundle is left out. It then has no filter chain, and no intention matches it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain import errors
from proconsul.domain.peering.requests import ServiceBundlesQuery
from proconsul.domain.peering.trust import trusted_bundles
from proconsul.domain.peering.types import TrustBundle
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.tls import PeerTrust, Trust
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import RETRY_S_MAX, ProxyQuery
from proconsul.pki.certificates import readable_certificates
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.gocase import go_lower

FIRST_RESULT_S = 5.0
"""How long the first configuration of a proxy waits for a query about peers. Without the result, a running
Envoy loses its connections from peers. Servers without peering refuse the query immediately."""
WITHOUT_PEERING = (errors.UnknownMethodError, errors.PeeringDisabledError)
"""The errors of servers that have no peers."""


class _Callers(Struct, frozen=True):
    trusted: tuple[PeerTrust, ...] = ()
    """Oldest first."""
    refused: tuple[str, ...] = ()
    """The names of the other peers."""


def calling_peers(
    inputs: ProxyInputs, trust: Trust, service: str, kind: str = ""
) -> tuple[PeerTrust, ...]:
    """Returns the peers to which a service is exported. With the `kind` of a mesh gateway, it returns all.

    It waits at most `FIRST_RESULT_S`. So call it only once the servers have answered another query, or
    an agent that starts during an outage would take the peers away from a running Envoy.
    """
    found = inputs.get_section(f"the peers of {service}", _callers, service, kind, trust.domains)
    for name in found.refused if found else ():
        reason = "its trust bundle is invalid, or claims a trust domain that is taken"
        inputs.leave_out(f"the peer {name!r}", reason)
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
    except (*WITHOUT_PEERING, errors.PermissionDeniedError) as error:
        if query.value == _Callers():
            is_denied = isinstance(error, errors.PermissionDeniedError)
            await asyncio.sleep(RETRY_S_MAX if is_denied else fetch.UNKNOWN_KIND_S)
        query.index = 0
        return _Callers()
    if not response.bundles:
        return _Callers()
    return await compute(partial(_evaluate, response.bundles, own_domains))


def _evaluate(bundles: list[TrustBundle], own_domains: Collection[str]) -> _Callers:
    readable = (
        replace(bundle, root_pems=readable_certificates(bundle.root_pems or ()))
        for bundle in bundles
    )
    trusted = dict[str, PeerTrust]()
    for bundle in trusted_bundles(readable, own_domains):
        name, domain = go_lower(bundle.peer_name), bundle.trust_domain
        roots = "".join(sorted(bundle.root_pems or ()))
        if is_valid_sni(name) and name.replace("-", "").replace("_", "").isalnum():
            partition = bundle.exported_partition.lower()
            trusted[name] = PeerTrust(name, domain, roots, partition)
    refused = {go_lower(bundle.peer_name) for bundle in bundles} - trusted.keys()
    return _Callers(tuple(trusted.values()), tuple(sorted(refused)))
