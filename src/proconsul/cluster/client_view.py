"""The part of the membership record by which client agents recognise their servers (ADR 38)."""

from __future__ import annotations

import hashlib

from msgspec import json
from msgspec.structs import replace

from proconsul.domain.enrolment.machines import REPLICATION
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import SCOPE_END, UNLISTED_KEYS, Revoked

SERVERS_TAG = "keys"
"""On a server with the managed CA: the `digest_of` its view. A change makes the clients ask for it."""


def client_view(record: Membership, datacenter: str) -> Membership:
    """Returns a datacenter's servers, the signers that may list more, and the revocations of both.

    It includes former servers, so that their new rows replace those that a client has.
    """
    served = {token.place for token in record.tokens.values() if token.kind == REPLICATION}
    servers = [
        machine
        for machine in record.machines.values()
        if machine.datacenter == datacenter and (machine.is_server or machine.place in served)
    ]
    subjects = {UNLISTED_KEYS.subject}.union(
        *((machine.key_id, machine.enrolment_id) for machine in servers)
    )
    revocations = (
        replace(row, reason="")
        for row in record.revocations.values()
        if (row.kind is Revoked.SIGNER and SCOPE_END not in row.subject) or row.subject in subjects
    )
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
