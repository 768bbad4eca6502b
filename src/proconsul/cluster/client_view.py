"""The part of the membership record by which client agents recognise their servers (ADR 38)."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from msgspec import json
from msgspec.structs import replace

from proconsul.domain.federation.membership import UNLISTED_KEYS, Membership, Revoked

SERVERS_TAG = "keys"
"""On a server with the managed CA: the `digest_of` its view. A change makes the clients ask for it."""


def client_view(record: Membership, datacenter: str) -> Membership:
    """Returns a datacenter's servers, the signers that may list more, and the revocations of both."""
    servers = [
        row for row in record.machines.values() if row.datacenter == datacenter and row.is_server
    ]
    subjects = {UNLISTED_KEYS.subject}.union(*((row.key_id, row.enrolment_id) for row in servers))
    revocations = (
        replace(row, reason="")
        for row in record.revocations.values()
        if row.kind is Revoked.SIGNER or row.subject in subjects
    )
    trust = record.trust.pruned(), *record.latest_endorsements()
    return Membership.of(record.roles, *trust, *servers, *revocations)


def digest_of(rows: Mapping[str, str]) -> str:
    """Returns a short hash of an encoded view."""
    return hashlib.sha256(json.encode(sorted(rows.items()))).hexdigest()[:24]
