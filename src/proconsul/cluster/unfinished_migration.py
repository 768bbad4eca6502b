"""Refuses data whose migration to the membership record is unfinished, since only 0.2.0 has it.

A missing mark is no proof, because a new datacenter and a damaged file lack it, too. The data must also have
a trace of an earlier build. Nothing here changes them.

A trace is a machine's row without a signature, a directory with a certificate but no `listing.json`, or a
snapshot in which agents have checked in although the record has no root.

We still write the revocation of `unlisted` and the row `only-listed-keys`, so that hashes and guards stay the
same. In migrated data, rows without a signature stay valid.
"""

from collections.abc import Sequence
from pathlib import Path

from proconsul.cluster import membership_file
from proconsul.domain.enrolment.agent_ca import AgentRecord
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS
from proconsul.util.defaults import AGENT_CERT_FILE
lazy from proconsul.cluster.tls_files import LISTING_FILE


def check_directory(data_dir: Path, datacenter: str) -> None:
    """Raises `DomainError` for such a directory of an agent with the managed CA. It blocks."""
    record = membership_file.read(data_dir)
    is_damaged = record == Membership() and (data_dir / membership_file.NAME).exists()
    lacks_listing = (data_dir / AGENT_CERT_FILE).exists() and not (data_dir / LISTING_FILE).exists()
    if _is_unfinished(record, has_earlier_enrolment=lacks_listing and not is_damaged):
        raise _refusal(str(data_dir), datacenter, "upgrade again")


def check_snapshot(record: Membership, agents: Sequence[AgentRecord]) -> None:
    """Raises `DomainError` for such a snapshot. The arguments are its record and its rows of `AGENTS`."""
    if agents and _is_unfinished(record, has_earlier_enrolment=not record.trust.roots):
        raise _refusal("the snapshot", agents[0].name.datacenter, "save a new snapshot")


def _is_unfinished(record: Membership, *, has_earlier_enrolment: bool) -> bool:
    if UNLISTED_KEYS.id in record.revocations:
        return False
    return has_earlier_enrolment or not all(row.signature for row in record.machines.values())


def _refusal(place: str, datacenter: str, last_step: str) -> DomainError:
    return DomainError(
        f"{place} has data of {datacenter} whose migration to proconsul 0.2.0 is unfinished."
        " Nothing was changed. Use these data with 0.2.0, run that release on all servers"
        f" until `proconsul machines list` no longer warns of missing machines, and then {last_step}"
    )
