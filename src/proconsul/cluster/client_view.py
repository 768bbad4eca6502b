"""The part of the membership record by which client agents recognise their servers."""

import hashlib
from copy import replace

from msgspec import json

from proconsul.domain.enrolment.machines import REPLICATION
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_is_permanent, by_kind, by_name
from proconsul.domain.federation.membership_rows import SCOPE_END, UNLISTED_KEYS, Revoked
from proconsul.domain.federation.row_maps import lookup

SERVERS_TAG = "keys"
"""On a server with the managed CA: the `digest_of` its view. A change makes the clients ask for it."""


def client_view(record: Membership, datacenter: str) -> Membership:
    """Returns a datacenter's servers, the signers that may list more, and the revocations of both.

    It includes former servers, so that their new rows replace those that a client has.
    """
    servers = [machine for machine in record.servers() if machine.datacenter == datacenter]
    servers += (
        machine
        for token in lookup(record.tokens, by_kind, REPLICATION)
        if token.datacenter == datacenter
        for machine in lookup(record.machines, by_name, by_name(token))
        if machine.place == token.place
    )
    subjects = {UNLISTED_KEYS.subject}.union(
        *((machine.key_id, machine.enrolment_id) for machine in servers)
    )
    lasting = lookup(record.revocations, by_kind, Revoked.SIGNER)
    lasting += lookup(record.revocations, by_is_permanent, True)
    found = [record.revocation(kind, subject) for subject in sorted(subjects) for kind in Revoked]
    found += (row for row in lasting if SCOPE_END not in row.subject)
    revocations = (replace(row, reason="") for row in found if row)
    trust = record.trust.pruned()
    endorsements = record.latest_endorsements()
    return Membership.of(record.roles, trust, *endorsements, *servers, *revocations)


def digest_of(view: Membership) -> str:
    """Returns a short hash of all that decides which servers a client accepts."""
    facts = (
        sorted(key for key, row in view.machines.items() if row.is_server),
        sorted(view.revocations),
        view.valid_signers(),
        view.roles.removals,
    )
    return hashlib.sha256(json.encode(facts)).hexdigest()[:24]
