"""Decides which trust bundles are usable (docs/design/peering.md).

A bundle's roots verify only the calls from and to its own peer. So proxies never compare the bundles of two
peers: roots and trust domains are public, and a peer that copied them could otherwise shut out their owner.
The importer refuses a bad bundle. Proxies check again, because a leader of Consul stores any bundle.

A bundle cannot claim our own trust domain. If a peer copies another cluster's bundle before that cluster
becomes our peer, it gets that cluster's server names at our gateways, and those calls fail.
"""

import re
from collections.abc import Collection, Iterable

from proconsul.domain.peering.types import TrustBundle
from proconsul.util.refusal import Refusal

_TRUST_DOMAIN = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63}){0,7}")
_PARTITION = re.compile(r"[A-Za-z0-9_-]{0,64}")


def bundle_problem(bundle: TrustBundle, own_domains: Collection[str]) -> Refusal | None:
    """Returns why a bundle cannot be trusted, or None."""
    domain = bundle.trust_domain
    if not _TRUST_DOMAIN.fullmatch(domain):
        return Refusal("its trust domain is not a valid name")
    if domain in own_domains:
        return Refusal(f"it claims our own trust domain {domain}")
    if not _PARTITION.fullmatch(bundle.exported_partition):
        return Refusal("its partition is not a valid name")
    if not bundle.root_pems:
        return Refusal("it has no root certificate")
    return None


def claim_problem(
    bundle: TrustBundle, own_domains: Collection[str], stored: Iterable[TrustBundle]
) -> Refusal | None:
    """Returns why the importer must not store a bundle, or None. The text names no other peer.

    A first bundle may have any peer's domain, as the datacenters of a federation do. But a peer cannot move
    to a domain that is taken, because our gateways give a server name to the oldest bundle that claims it.
    """
    if problem := bundle_problem(bundle, own_domains):
        return problem
    domains = {row.peer_name: row.trust_domain for row in stored}
    claimed = bundle.trust_domain
    if domains.get(bundle.peer_name, claimed) != claimed and claimed in domains.values():
        return Refusal(f"the trust domain {claimed} belongs to another peer")
    return None
