"""Finds the people whose access from `people add` ends soon. Sign-ins end daily, and do not count."""

from proconsul.compat.capabilities import Capability
from proconsul.domain.diagnosis.alert_ledger import AccessExpiry
from proconsul.domain.federation.removed_people import all_ssh_access, removals_of
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE
from proconsul.server.context import ServerContext

NOTICE_S = 7 * 24 * 3600
"""How long before an expiry the receivers are told. Shorter access is announced when it begins."""


def near_expiries(context: ServerContext) -> set[AccessExpiry]:
    """Returns the expiries of the next `NOTICE_S`. Only the primary knows those of tokens."""
    record = context.membership.refresh()
    now_s = context.unix_ns() / 1e9
    found = [AccessExpiry(row.expires_s, row.name, True) for row in all_ssh_access(record)]
    has_roles = context.raft_servers().has(Capability.PERSON_ROLES)
    for note in context.store.metadata.all(CERTIFIED_PEOPLE).value:
        # The note of a token that was deleted early keeps its expiry, but not its roles.
        has_token = note.expires_ns and (note.roles or not has_roles)
        if has_token and removals_of(record, note.name).latest_ns < note.signed_in_ns:
            found.append(AccessExpiry(note.expires_ns // 10**9, note.name))
    return {row for row in found if now_s < row.at_s <= now_s + NOTICE_S}
