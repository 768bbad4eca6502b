"""Evaluates whether a datacenter answers, and whether two datacenters accept each other's certificates.

Leaf certificates are not seen here, because only the agent of a proxy has them.
"""

from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.report import Hop, shortened
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.leaf import SPREAD_S
from proconsul.pki.ca import BACKDATE
from proconsul.pki.certificates import CertificateError, CertificateFacts, facts_of
from proconsul.rpc import methods


class _Authority(NamedTuple):
    """The CA of one datacenter. `signer` signs its leaves under `root`, which need not be the active one."""

    datacenter: str
    trusted: IndexedCARoots
    root: CARoot
    signer: CertificateFacts


def datacenter_hop(facts: Facts, datacenter: str) -> Hop:
    """Evaluates the servers of a datacenter other than the source's."""
    hop = Hop("datacenter", datacenter)
    error = shortened(facts.roots(datacenter).error)
    if not error:
        return hop.works("Its servers answer.")
    values = {"home": facts.call.datacenter}
    states = facts.states(facts.call.datacenter).response
    if (
        is_error(error, NoPathToDatacenterError)
        and states
        and datacenter not in (states.datacenter_nodes or {})
    ):
        reason = f"No datacenter {datacenter} is known."
        return facts.absent(hop, calls.UNKNOWN_DATACENTER.found(reason, values=values))
    reason = (
        f"Its servers do not answer ({error}), so the health of its gateways may be out of date."
        " Calls fail unless its gateways and services still run."
    )
    return hop.unknown(calls.DATACENTER_SILENT.found(reason, values=values))


def certificates_hop(facts: Facts, datacenter: str) -> Hop:
    """Compares the authorities of the source's datacenter and of `datacenter`, which may be the same."""
    sides = []
    lines = []
    for name in dict.fromkeys((facts.call.datacenter, datacenter)):
        hop = Hop("certificates", name)
        found = facts.roots(name)
        if found.error:
            return found.unknown_hop(hop)
        active = next((root for root in found.response.roots or () if root.active), None)
        if active is None:
            return hop.fails(calls.NO_ROOTS.found(f"{name} has no certificate authority yet."))
        side = None
        with suppress(CertificateError):  # A branch may return anything.
            side = _authority(name, found.response, active)
        if side is None:
            reason = f"{name} signs with a key that belongs to none of its roots."
            return hop.fails(calls.ROOTS_DIFFER.found(reason))
        end = min(side.signer.not_after, facts_of(side.root.root_cert).not_after)
        if end <= facts.now:
            reason = f"The authority of {name} expired on {end:%F}."
            return hop.fails(calls.AUTHORITY_EXPIRED.found(reason))
        sides.append(side)
        lines.append(f"{name}: root {side.root.id[:23]}, authority valid until {end:%F}")
    hop = Hop("certificates", datacenter, details=tuple(lines))
    ours = sides[0]
    theirs = sides[-1]
    return _with_branch(hop, facts, ours, theirs) or _compare(hop, ours, theirs, facts.now)


def trusted_roots(facts: Facts, datacenter: str) -> IndexedCARoots | None:
    """Returns the roots by which the caller verifies a proxy in `datacenter`, if they are known.

    A branch has its own. The hop `certificates` checks that each side has received those of the other.
    """
    ours: IndexedCARoots | None = facts.roots(facts.call.datacenter).response
    theirs: IndexedCARoots | None = facts.roots(datacenter).response
    if not ours or (theirs and ours.active_root_id == theirs.active_root_id):
        return ours
    return theirs if _involves_branch(facts, datacenter) else ours


def _anchors(facts: Facts, datacenter: str) -> Fact:
    return facts.get(methods.CONNECT_CA_ANCHORS, DCSpecificRequest(datacenter=datacenter))


def _involves_branch(facts: Facts, datacenter: str) -> bool:
    anchors = _anchors(facts, facts.call.datacenter).response
    return bool(anchors and (anchors.own.anchors or datacenter in anchors.branches))


def _with_branch(hop: Hop, facts: Facts, ours: _Authority, theirs: _Authority) -> Hop | None:
    """Evaluates the trust anchors of both sides if one is a branch. Returns None otherwise."""
    if ours.root.id == theirs.root.id or not _involves_branch(facts, theirs.datacenter):
        return None
    for side, peer in ((ours, theirs), (theirs, ours)):
        found = _anchors(facts, side.datacenter)
        if found.error:
            return found.unknown_hop(hop)
        trusted = found.response.branches.get(peer.datacenter, found.response.federation)
        chain = "".join((peer.root.root_cert, *(peer.root.intermediate_certs or ())))
        if not any(anchor.certificate.strip() in chain for anchor in trusted.anchors):
            reason = f"{side.datacenter} has not received the root of {peer.datacenter} yet."
            return hop.unknown(calls.ROOTS_DIFFER.found(reason))
    return hop.works("Each side trusts the other's root. A branch has one of its own.")


def _authority(datacenter: str, trusted: IndexedCARoots, active: CARoot) -> _Authority | None:
    """Finds the certificate that `SigningKeyID` names, or without that ID the last intermediate."""
    for root in (active, *(trusted.roots or ())):
        own = facts_of(root.root_cert)
        for signer in (*map(facts_of, reversed(root.intermediate_certs or ())), own):
            is_cross_signed = signer is not own and signer.subject_key_id == own.subject_key_id
            if not is_cross_signed and active.signing_key_id in ("", signer.subject_key_id):
                return _Authority(datacenter, trusted, root, signer)
    return None


def _signs_since_s(side: _Authority) -> float:
    """Returns Unix seconds. A root is valid from 1970, so only its predecessor shows when it was created."""
    rotations_s = (root.rotated_out_ns / 1e9 for root in side.trusted.roots or ())
    return max([(side.signer.not_before + BACKDATE).timestamp(), *rotations_s])


def _compare(hop: Hop, ours: _Authority, theirs: _Authority, now: datetime) -> Hop:
    domain = ours.trusted.trust_domain
    if domain != theirs.trusted.trust_domain:
        reason = f"The trust domains differ: {domain} and {theirs.trusted.trust_domain}."
        return hop.fails(calls.TRUST_DOMAINS_DIFFER.found(reason))
    verdict = hop.works(f"Both sides trust the same root of {domain}.")
    for side, peer in ((ours, theirs), (theirs, ours)):
        accepted = {root.id: root.root_cert for root in peer.trusted.roots or ()}
        if side.root.id not in accepted:
            issuers = {facts_of(pem).authority_key_id for pem in side.root.intermediate_certs or ()}
            if issuers.isdisjoint(facts_of(pem).subject_key_id for pem in accepted.values()):
                reason = (
                    f"{side.datacenter} signs under a root that {peer.datacenter} does not trust."
                )
                return hop.fails(calls.ROOTS_DIFFER.found(reason))
            reason = (
                "A new root has reached only one datacenter. Calls work while it is cross-signed."
            )
            verdict = hop.unknown(calls.ROOTS_DIFFER.found(reason))
        elif now.timestamp() < _signs_since_s(side) + SPREAD_S and any(
            not root.active and root.id not in accepted for root in side.trusted.roots or ()
        ):
            reason = f"Proxies in {side.datacenter} may still have leaves that {peer.datacenter} refuses."
            values = {"seconds": f"{SPREAD_S:.0f}"}
            verdict = hop.unknown(calls.LEAVES_OUTDATED.found(reason, values=values))
    return verdict
