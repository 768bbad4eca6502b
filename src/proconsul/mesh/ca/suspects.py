"""The leader routine that stops trusting old roots of the mesh after a full member was expelled.

A datacenter is *expelled* when it is removed or confined. It may still have an intermediate that does not
name it, and a former primary may have a root's key. No name constraint can exclude those. So all roots that
exist at an expulsion become *suspect*. Once such a root is inactive, it is *replaced*: proxies then trust the
*signers*, which are the certificates that the remaining datacenters use under it, and no further
intermediate.

Each leader asks the other full members for their signers. A silent one would lose its calls, so it is waited
for unless the root's key is *exposed*, which means that a former primary was expelled:

    the suspect root is    its key is exposed    the members           result
    active                 either                either                it stays trusted
    inactive               no                    all respond           it is replaced
    inactive               no                    one is silent         it stays trusted until all respond
    inactive               yes                   either                it is replaced immediately

A member that responds later gets its signers added. A root that the present primary reports as its active one
does not count as exposed, as when both primaries share a root in Vault. Roots that are created after the
expulsion are not suspect. Branches and removed datacenters replace nothing.

See docs/design/envoy.md.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import replace

from proconsul.domain.federation.exclusions import expelled_holders
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import SUSPECT_ROOTS, SuspectRoots, TrustAnchor
from proconsul.mesh.ca.anchors import signers_under
from proconsul.mesh.ca.handover import roots_elsewhere
from proconsul.pki.certificates import CertificateError
from proconsul.rpc.blocking import next_change
from proconsul.runtime.backoff import Backoff
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

RETRY_S_MIN = 1.0
RETRY_S_MAX = 10.0


async def replace_suspects_forever(context: ServerContext) -> None:
    """Keeps `SUSPECT_ROOTS` current. It asks silent datacenters again until they respond."""
    store = context.store
    backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        watches = [store.connect.roots().watch, store.metadata.watch(ROLES)]
        try:
            is_complete = await _update(context)
        except ProconsulError as error:
            log.warning("failed to distrust an expelled datacenter's roots, will retry: %s", error)
            is_complete = False
        if is_complete:
            backoff.reset()
        await next_change(watches, None if is_complete else backoff.fail())


async def _update(context: ServerContext) -> bool:
    """Updates the stored suspects. Returns False if it has to be repeated for a silent datacenter."""
    roles = context.membership.refresh().roles
    roots = context.store.connect.roots().value
    if not roots or context.is_branch or context.datacenter in roles.removed:
        return True
    stored = context.store.metadata.get(SUSPECT_ROOTS).value or SuspectRoots()
    suspects = with_expulsions(stored, roles, roots)
    responses: dict[str, list[ca.CARoot] | None] = {}
    exposed = suspects.is_key_exposed
    if any(exposed[root.id] or not root.active for root in roots if root.id in exposed):
        responses = {**await roots_elsewhere(context), context.datacenter: roots}
        primary = context.config.identity.primary_datacenter
        suspects = with_signers(suspects, roles, roots, responses, primary=primary)
    if suspects != stored:
        await context.put_record(SUSPECT_ROOTS, suspects)
        for root_id in suspects.signers.keys() - stored.signers.keys():
            log.info("trusting only the members' signers under an old root: root=%s", root_id)
    return None not in responses.values()


def with_expulsions(known: SuspectRoots, roles: Roles, roots: Sequence[ca.CARoot]) -> SuspectRoots:
    """Returns the suspects after the expulsions in `roles` that `known` does not account for yet.

    A new expulsion makes all `roots` suspect, and exposes their keys if that datacenter was ever the primary.
    A key that was exposed stays so. Suspects that are no longer among the `roots` are forgotten.
    """
    new = expelled_holders(roles).difference(known.holders)
    has_key = bool(_former_primaries(roles, sorted(new)))
    exposed = {
        root.id: has_key or known.is_key_exposed.get(root.id, False)
        for root in roots
        if new or root.id in known.is_key_exposed
    }
    signers = {key: rows for key, rows in known.signers.items() if key in exposed}
    holders = tuple(sorted(new.union(known.holders)))
    return replace(known, holders=holders, is_key_exposed=exposed, signers=signers)


def with_signers(
    known: SuspectRoots,
    roles: Roles,
    roots: Sequence[ca.CARoot],
    responses: Mapping[str, list[ca.CARoot] | None],
    *,
    primary: str,
) -> SuspectRoots:
    """Returns the suspects in which the inactive ones among our `roots` are replaced, where that is possible.

    `responses` has the roots of each full member, or None for a silent one. A replaced root stays replaced,
    and its signers only accumulate.
    """
    confirmed = {root.id for root in responses.get(primary) or () if root.active}
    exposed = {key: value and key not in confirmed for key, value in known.is_key_exposed.items()}
    signers = dict(known.signers)
    for root_id in (root.id for root in roots if root.id in exposed and not root.active):
        if exposed[root_id] or root_id in signers or None not in responses.values():
            by_holder = signers[root_id] = dict(signers.get(root_id, {}))
            for name, theirs in responses.items():
                holder = roles.holder(name)
                found = {*by_holder.get(holder, ()), *_reported(root_id, theirs or [])}
                by_holder[holder] = tuple(sorted(found))
    is_settled = all(root_id in signers for root_id in exposed if exposed[root_id])
    new = [holder for holder in known.holders if is_settled or holder in known.settled]
    return SuspectRoots(known.holders, _former_primaries(roles, new), exposed, signers)


def _reported(root_id: str, roots: list[ca.CARoot]) -> list[TrustAnchor]:
    """Returns the signers that a datacenter with these roots uses under one root, if they are valid."""
    with suppress(CertificateError):
        return next((signers_under(root, roots) for root in roots if root.id == root_id), [])
    return []


def _former_primaries(roles: Roles, holders: Sequence[str]) -> tuple[str, ...]:
    return tuple(holder for holder in holders if holder.rpartition(".")[0] in roles.primaries)
