"""Decides which trust bundles identify their peer (ADR 46).

A proxy verifies a certificate with the roots of the trust domain that the certificate names, and intentions
then match that name. So a peer that could add a root to another cluster's domain could pose as that cluster.
The importer refuses such a bundle. Proxies check again, because a leader of Consul stores any bundle.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from proconsul.domain.peering.types import TrustBundle

_TRUST_DOMAIN = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63}){0,7}")
_PARTITION = re.compile(r"[A-Za-z0-9_-]{0,64}")


def bundle_problem(
    bundle: TrustBundle, own_domains: Collection[str], earlier: Iterable[TrustBundle]
) -> str:
    """Returns why a bundle cannot be trusted beside the `earlier` ones of other peers, or "".

    The datacenters of a federation share a domain, and each can be our peer. Their bundles need only
    one common root, since datacenters learn of a new root one by one.
    """
    domain = bundle.trust_domain
    if not _TRUST_DOMAIN.fullmatch(domain):
        return "its trust domain is not a valid name"
    if domain in own_domains:
        return f"it claims our own trust domain {domain}"
    if not _PARTITION.fullmatch(bundle.exported_partition):
        return "its partition is not a valid name"
    if not bundle.root_pems:
        return "it has no root certificate"
    owner = next((other for other in earlier if other.trust_domain == domain), None)
    if owner is not None and _roots(owner).isdisjoint(_roots(bundle)):
        return f"it claims the trust domain of the peer {owner.peer_name}, with other roots"
    return ""


def claim_problem(
    bundle: TrustBundle, own_domains: Collection[str], stored: Iterable[TrustBundle]
) -> str:
    """Returns why the importer must not store a bundle, or "". The text names no other peer.

    A peer cannot move to a domain that is taken, since its older bundle could then displace the owner's.
    """
    if problem := bundle_problem(bundle, own_domains, ()):
        return problem
    by_age = sorted(stored, key=lambda row: (row.create_index, row.peer_name))
    first = next((row for row in by_age if row.trust_domain == bundle.trust_domain), None)
    if first is None or first.peer_name == bundle.peer_name:
        return ""
    former = next((row for row in by_age if row.peer_name == bundle.peer_name), bundle)
    if former.trust_domain != bundle.trust_domain or _roots(first).isdisjoint(_roots(bundle)):
        return f"the trust domain {bundle.trust_domain} belongs to another peer"
    return ""


def trusted_bundles(
    bundles: Iterable[TrustBundle], own_domains: Collection[str]
) -> list[TrustBundle]:
    """Returns the bundles without a problem, oldest first, with the roots that all of a domain share.

    Roots are public. So a peer may have claimed a domain first, with its true roots and one of its own.
    """
    trusted: list[TrustBundle] = []
    for bundle in sorted(bundles, key=lambda row: (row.create_index, row.peer_name)):
        if not bundle_problem(bundle, own_domains, trusted):
            twins = [row for row in trusted if row.trust_domain == bundle.trust_domain]
            common = _roots(bundle).intersection(*map(_roots, twins))
            trusted = [
                _with_only(row, common) if row.trust_domain == bundle.trust_domain else row
                for row in (*trusted, bundle)
            ]
    return trusted


def _with_only(bundle: TrustBundle, roots: Collection[str]) -> TrustBundle:
    return replace(
        bundle, root_pems=[pem for pem in bundle.root_pems or () if pem.strip() in roots]
    )


def _roots(bundle: TrustBundle) -> set[str]:
    return {root.strip() for root in bundle.root_pems or ()}
