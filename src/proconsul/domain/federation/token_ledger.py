"""Decides from the membership record which ACL tokens belong to machines, and which are revoked.

A restore rewinds the table of tokens. It brings back those of revoked machines, and loses those of new ones.
The record is never rewound, so it lists the hash of each machine token's secret, and has the last word. A
token that it revokes does not resolve even if it is stored, and a valid one is created again if it is lost.

    the stored token                                           its row
    has a listed secret                                        that row, whatever its description says
    has a secret whose row was pruned                          a row without an owner, which is invalid
    is global, and is described as a machine's token           a row that is derived from the description
    is any other                                               none, so no machine's end revokes it

The third row is how the tokens of older releases enter the record. In a branch, it applies only to the
branch's own machines. The tokens of a branch's machines are valid only in that branch.

Secrets in the record would be exposed by every copy, and secrets derived from the machine's key could not be
rotated. A token is also refused if its machine was replaced, or its datacenter removed. Every leader deletes
such a token, which expires the caches of its agents. A clone is revoked with the same machine. Deleting a
token revokes only its hash, and the machine then claims a new secret.

The tokens that a stolen server has created are not revoked with it. It knows the management tokens, so their
origin would prove nothing. If it has revoked those, the ACL bootstrap has to be reset.
"""

import hashlib
from collections.abc import Container

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog.kubernetes import cluster_of
from proconsul.domain.enrolment.grants import service_of
from proconsul.domain.enrolment.token_owners import owner_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment, by_name
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.removed_people import is_of_removed_person
from proconsul.domain.federation.row_maps import lookup


def token_hash(secret: str) -> str:
    """Returns the ID of a token's row. Secrets are random UUIDs, so they need no slow hash."""
    return hashlib.sha256(f"proconsul listed token {secret}".encode(errors="replace")).hexdigest()


def token_row(machine: ListedMachine, kind: str, secret: str, accessor_id: str) -> ListedToken:
    """Returns the row of a token that is issued to a machine."""
    owner = machine.enrolment_id, machine.datacenter, machine.incarnation, machine.node
    return ListedToken(token_hash(secret), *owner, kind, accessor_id)


class TokenLedger:
    """Answers questions about tokens from one version of the record."""

    def __init__(self, record: Membership, datacenter: str = "") -> None:
        """`datacenter` is where the tokens are used."""
        self.record = record
        self._datacenter = datacenter
        self._is_branch = record.roles.is_branch(datacenter)

    def listed(self, secret: str) -> ListedToken | None:
        """Returns the row of a secret, revoked or not. That of a pruned token names no owner."""
        secret_hash = token_hash(secret)
        if self.record.pruned.has(Revoked.TOKEN, secret_hash):
            return ListedToken(secret_hash, "", "", 0, "", "", "")
        return self.record.tokens.get(secret_hash)

    def row_of(self, token: ACLToken) -> ListedToken | None:
        """Returns the row that a token has or should get. It is None unless the token is a machine's."""
        if (listed := self.listed(token.secret_id)) or (owner := owner_of(token)) is None:
            return listed
        # A branch has others' tokens only with derived secrets, and replication deletes those.
        if token.local or (self._is_branch and owner.datacenter != self._datacenter):
            return None
        place = owner.datacenter, self.record.roles.incarnation(owner.datacenter), owner.node
        return ListedToken(token_hash(token.secret_id), "", *place, owner.kind, token.accessor_id)

    def is_issued_here(self, token: ACLToken) -> bool:
        """Returns True in a branch for a token of its own machines, even if it is not yet a local one."""
        listed = self.row_of(token) if self._is_branch else None
        return listed is not None and listed.datacenter == self._datacenter

    def owners_of(self, token: ListedToken) -> list[ListedMachine]:
        """Returns the keys of the machine to which a token belongs, active or not."""
        named = lookup(self.record.machines, by_name, by_name(token))
        return [machine for machine in named if token.is_of(machine)]

    def is_valid(self, token: ListedToken) -> bool:
        """Returns True if the token of a row may be used in our datacenter.

        A token is invalid if it was revoked itself, if its datacenter was removed since, if it is of a branch
        other than ours, or if it is a service's token and that name is withdrawn. Otherwise its machine
        decides:

            the token's machine                                                   the token is valid
            is listed                                                             if one of its keys is active
            is not listed, and the row has its enrolment ID                       unless that ID is revoked
            is not listed, and the row is from an older release, without an ID    unless the name was taken

        The second row exists because rows arrive in any order. In the third, the name was taken if another
        machine of that incarnation has it, or if a pruned machine had it.
        """
        record = self.record
        if record.roles.is_other_branch(token.datacenter, here=self._datacenter):
            return False
        named = lookup(self.record.machines, by_name, by_name(token))
        if owners := self.owners_of(token):
            has_owner = any(map(record.is_active, owners))
        elif token.enrolment_id:  # the machine's row may arrive later
            has_owner = not record.revocation(Revoked.MACHINE, token.enrolment_id)
        else:
            is_named = any(machine.incarnation == token.incarnation for machine in named)
            has_owner = not (is_named or record.pruned.has_name(token.place))
        return (
            has_owner
            and record.roles.admits(token.datacenter, token.incarnation)
            and not record.revocation(Revoked.TOKEN, token.id)
            and not record.grant(token.enrolment_id, service_of(token.kind)).is_withdrawn
        )

    def is_revoked(self, token: ACLToken) -> bool:
        """Returns True if a stored token must not resolve.

        That holds if its row is not valid, if it comes from a login at the Kubernetes cluster of a removed
        datacenter, or if it belongs to a removed person.
        """
        if token.auth_method and cluster_of(token.auth_method) in self.record.roles.removed:
            return True
        if is_of_removed_person(self.record, token):
            return True
        listed = self.row_of(token)
        return listed is not None and not self.is_valid(listed)

    def restorable(self, secret: str) -> ListedToken | None:
        """Returns the row of a secret whose token must be created again if it is lost, or None.

        The row must be valid and have a kind. An operator's copy has no kind, since its permissions are
        unknown.
        """
        token = self.listed(secret)
        return token if token and token.kind and self.is_valid(token) else None

    def withdrawn(
        self, machine: ListedMachine, services: Container[str], now_s: int
    ) -> list[Revocation]:
        """Returns the revocations of a machine's tokens for these names. No later grant revives them."""
        tokens = (row for row in self.rows_of(machine) if service_of(row.kind) in services)
        return [Revocation(Revoked.TOKEN, row.id, now_s, "withdrawn") for row in tokens]

    def rows_of(self, machine: ListedMachine) -> list[ListedToken]:
        """Returns the rows of all tokens that a machine has or had."""
        tokens = self.record.tokens
        candidates = lookup(tokens, by_enrolment, *dict.fromkeys((machine.enrolment_id, "")))
        return [token for token in candidates if token.is_of(machine)]
