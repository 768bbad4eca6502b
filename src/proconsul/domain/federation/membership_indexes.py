"""The secondary indexes of the membership record that several modules pass to `row_maps.lookup`."""

from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.device_grants import DeviceGrant
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)


def by_datacenter(row: ListedMachine | Declarations | DeviceGrant) -> str:
    """Finds the rows of all incarnations of a datacenter."""
    return row.datacenter


def by_name(row: ListedMachine | ListedToken) -> tuple[str, str]:
    """Finds rows by (datacenter, node)."""
    return row.datacenter, row.node


def by_key(row: ListedMachine) -> str:
    """Finds the machines that were enrolled with a key."""
    return row.key_id


def by_enrolment(row: ListedMachine | ListedToken | Grant) -> str:
    """Finds rows by their enrolment ID. That of a branch's grant may begin with its scope."""
    return row.enrolment_id


def by_is_server(row: ListedMachine) -> bool:
    """Separates the servers from the other machines."""
    return row.is_server


def by_kind(row: ListedToken | Revocation) -> str:
    """Finds the tokens or revocations of one kind."""
    return row.kind


def by_is_permanent(row: Revocation) -> bool:
    """Separates the revocations of pruned servers from the others."""
    return row.is_permanent


def by_invitation(row: ListedMachine) -> str:
    """Finds the machines that have joined with an invitation."""
    return row.invitation


def changed_enrolment(row: Revocation) -> str:
    """Returns the enrolment whose change of roles has spent a use of an invitation; "" for other rows."""
    return row.subject.partition("/")[2] if row.kind is Revoked.INVITATION else ""
