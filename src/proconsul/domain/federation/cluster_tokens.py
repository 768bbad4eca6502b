"""Decides when to revoke the tokens that servers have chosen at their enrolment (docs/design/envoy.md).

All pods of a cluster read that token from one Secret, and its row names no machine. So all such tokens of a
datacenter are revoked when any of its servers is revoked or replaced, or gives up its role. The other servers
replicate with their own tokens.

The chart's installer needs the token in advance. So the command chooses its secret, and the primary creates
it when the first server enrols. Two datacenters cannot share one.

    event        the cluster's token              the chart's auth method in the primary, and its tokens
    restore      the cluster returns it           are restored; `helm upgrade` creates the method again
    promotion    stays                            the tokens stay; `helm upgrade` creates the method
    removal      revoked, also after a restore    are refused and deleted, also after a restore

A removal finds the auth method by the datacenter in its name. If that name is invited again, a snapshot from
before the removal brings back the old method, and the operator has to delete it. The same holds after the
promotion of a former primary that has missed the removal.
"""

from proconsul.domain.catalog.kubernetes import ANY_NODE, ordinal_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_name
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.token_ledger import token_hash

DESCRIPTION_PREFIX = "token of the Helm chart in "
"""The name of the datacenter follows."""


def new_row(
    record: Membership, datacenter: str, secret: str, kind: str, accessor_id: str
) -> ListedToken:
    """Returns the row of a cluster's token."""
    place = datacenter, record.roles.incarnation(datacenter), ANY_NODE
    return ListedToken(token_hash(secret), accessor_id, *place, kind, accessor_id)


def held_by(record: Membership, machine: ListedMachine) -> list[ListedToken]:
    """Returns the tokens of a server's cluster and their clones, valid or not. Other machines have none."""
    rows = lookup(record.tokens, by_name, (machine.datacenter, ANY_NODE))
    return [row for row in rows if machine.is_server and row.incarnation == machine.incarnation]


def revocation_of(token: ListedToken, at_s: int) -> Revocation:
    """Returns the row that revokes a cluster's token."""
    return Revocation(Revoked.TOKEN, token.id, at_s, "a server that had it has ended")


def revocations_for(
    record: Membership, machine: ListedMachine, at_s: int, successors_secret: str = ""
) -> list[Revocation]:
    """Returns the rows that revoke the cluster's tokens when it loses this server. `at_s` is Unix time.

    A pod that has lost its volume replaces itself with the same Secret, so that token stays.
    """
    kept = token_hash(successors_secret) if is_pod(machine) else ""
    return [revocation_of(row, at_s) for row in held_by(record, machine) if row.id != kept]


def has_outlived_server(record: Membership, token: ListedToken, created_s: int, now_s: int) -> bool:
    """Returns True if a server was revoked or replaced after the token's creation. Times are Unix seconds.

    An older release, or a leader that did not know the token, has then revoked only the server.
    """
    ends = (
        record.revocation(Revoked.KEY, server.key_id)
        if is_pod(server)
        else record.revocation(Revoked.MACHINE, server.enrolment_id)
        for server in record.servers()
        if server.place[:2] == token.place[:2]
    )
    return any(end and created_s < end.at_s <= now_s for end in ends)


def is_pod(server: ListedMachine) -> bool:
    """Returns True for a server whose name has the form that the Helm chart uses."""
    return ordinal_of(server.node) >= 0
