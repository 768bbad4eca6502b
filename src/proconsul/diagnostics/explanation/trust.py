"""Evaluates whether a datacenter answers, and whether two datacenters accept each other's certificates.

Leaf certificates are not seen here, because only the agent of a proxy has them.
"""

from __future__ import annotations

from datetime import datetime

from proconsul.diagnostics.explanation.facts import Facts
from proconsul.diagnostics.explanation.report import Hop, shortened
from proconsul.domain.connect import CARoot, IndexedCARoots
from proconsul.domain.errors import NO_PATH_TO_DATACENTER
from proconsul.domain.options import DCSpecificRequest
from proconsul.pki.certificates import facts_of
from proconsul.rpc import methods

_SECONDARY = "Check primary_datacenter and the replication token of the secondary, and read its leader's log."


def datacenter_hop(facts: Facts, datacenter: str) -> Hop:
    """Evaluates the servers of a datacenter other than the source's."""
    hop, error = Hop("datacenter", datacenter), shortened(facts.roots(datacenter).error)
    if not error:
        return hop.works("Its servers answer.")
    remedy = f"Run `proconsul federation status` on a server of {facts.call.datacenter}."
    request = DCSpecificRequest(datacenter=facts.call.datacenter)
    states = facts.get(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request).response
    if (
        NO_PATH_TO_DATACENTER in error
        and states
        and datacenter not in (states.datacenter_nodes or {})
    ):
        reason = f"No datacenter {datacenter} is known."
        return facts.absent(hop, "unknown-datacenter", reason, f"Check the name. {remedy}")
    reason = (
        f"Its servers do not answer ({error}), so the health of its gateways may be out of date."
        " Calls fail unless its gateways and services still run."
    )
    return hop.unknown("datacenter-silent", reason, remedy)


def certificates_hop(facts: Facts, datacenter: str) -> Hop:
    """Compares the authorities of the source's datacenter and of `datacenter`, which may be the same."""
    sides, lines = [], []
    for name in dict.fromkeys((facts.call.datacenter, datacenter)):
        hop, found = Hop("certificates", name), facts.roots(name)
        if found.error:
            return found.unknown_hop(hop)
        active = next((root for root in found.response.roots or () if root.active), None)
        if active is None:
            return hop.fails("no-roots", f"{name} has no certificate authority yet.", _SECONDARY)
        end = _valid_until(active)
        if end <= facts.now:
            remedy = f"Replace an expired root with `proconsul connect ca set-config`. {_SECONDARY}"
            return hop.fails("expired", f"The authority of {name} expired on {end:%F}.", remedy)
        sides.append(found.response)
        lines.append(f"{name}: root {active.id[:23]}, authority valid until {end:%F}")
    return _compare(Hop("certificates", datacenter, details=tuple(lines)), sides[0], sides[-1])


def _valid_until(root: CARoot) -> datetime:
    """A secondary signs with the last intermediate. One with the root's own key is only cross-signed."""
    own = facts_of(root.root_cert)
    if root.intermediate_certs:
        signer = facts_of(root.intermediate_certs[-1])
        if signer.subject_key_id != own.subject_key_id:
            return min(own.not_after, signer.not_after)
    return own.not_after


def _compare(hop: Hop, ours: IndexedCARoots, theirs: IndexedCARoots) -> Hop:
    if ours.trust_domain != theirs.trust_domain:
        reason = f"The trust domains differ: {ours.trust_domain} and {theirs.trust_domain}."
        return hop.fails("trust-domains-differ", reason, _SECONDARY)
    shared = {root.id for root in ours.roots or ()} & {root.id for root in theirs.roots or ()}
    if not shared:
        return hop.fails("roots-differ", "The datacenters have no root in common.", _SECONDARY)
    if not {ours.active_root_id, theirs.active_root_id} <= shared:
        reason = "A new root has reached only one datacenter. Calls work if it was cross-signed."
        return hop.unknown("roots-differ", reason, _SECONDARY)
    return hop.works(f"Both sides trust the same root of {ours.trust_domain}.")
