"""Decides which promotions and removals another datacenter may report (docs/design/membership-record.md).

Datacenters tell each other their `Roles`: which one is the primary, and which were removed. A new primary
must be able to depose an old one that way. But a removed datacenter must not take over or readmit itself, and
an unrelated federation in the same WAN pool must have no say. The first matching row decides:

    the sender                                                    result
    is our own datacenter                                         its roles
    is removed, or is of another federation                       None: it is no member
    is a branch                                                   empty roles, which change nothing
    reports a promotion that `Roles.is_void` rejects              None, and an error is logged
    is our primary, or reports that it is removed itself          its roles
    is any other full member                                      its roles, without its own count of removals

The last row keeps a secondary from undoing its removal through a datacenter that has not heard of it yet. It
may still report the removal or the readmission of others.

If the sender follows a later promotion than we know, our present primary is also added to the former
primaries in the result. That deposes a primary which was set by editing files, and which the promotion could
not name.

The rules take values and change nothing. `exchange` applies their results.
"""

import logging
from copy import replace

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.server.replication.fingerprint import Fingerprint

log = logging.getLogger("proconsul.federation")


def authorized_roles(
    record: Membership,
    policy: TrustPolicy,
    sender: str,
    theirs: RolesResponse,
    *,
    fingerprint: Fingerprint,
) -> Roles | None:
    """Returns the roles to merge, or None if the datacenter `sender` is not a member of our federation.

    `fingerprint` identifies our federation.
    """
    roles = theirs.roles
    ours = record.roles
    if sender == policy.datacenter:
        return roles
    if sender in ours.removed or not _is_same_federation(ours, policy, fingerprint, theirs):
        return None
    if ours.is_branch(sender):
        return Roles()
    if ours.is_void(roles.latest):
        log.error(
            "ignoring a promotion of a removed datacenter whose name was admitted again; stop its"
            " old servers and erase their data: datacenter=%s", roles.latest.primary,
        )  # fmt: skip
        return None
    if roles.latest > ours.latest and theirs.primary == roles.latest.primary:
        # A promotion also deposes a primary that it did not know of, because files were edited.
        roles = roles.merged(Roles(primaries=(policy.primary_datacenter,)))
    if sender in (policy.primary_datacenter, *roles.removed):
        return roles
    # A secondary could otherwise undo its removal through a datacenter that has not heard of it yet.
    others = {name: count for name, count in roles.removals.items() if name != sender}
    return replace(roles, removals=others)


def _is_same_federation(
    ours: Roles, policy: TrustPolicy, fingerprint: Fingerprint, theirs: RolesResponse
) -> bool:
    """Returns True if both sides have a present or former primary in common, or else the same fingerprint.

    Sharing a WAN pool proves nothing, because each datacenter in it may be its own primary.
    """
    if {policy.primary_datacenter, *ours.primaries} & {theirs.primary, *theirs.roles.primaries}:
        return True
    other = Fingerprint(theirs.cluster_id, acls_created_ns=theirs.acls_created_ns)
    return fingerprint.is_same_federation(other)
