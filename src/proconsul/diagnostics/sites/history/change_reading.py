"""Selects the entries about changes that one token may read, and summarises them (docs/design/diagnosis.md).

Permissions are evaluated at the time of reading. An entry that the token may not read is left out entirely.

The anonymous token always needs `operator:read`, because it often reads all services for the sake of DNS.

No entry crosses the WAN until somebody reads it. Shared data changes only in the primary, and the primary
could not verify what a branch reports. A promotion moves no entries.
"""

import re
from collections.abc import Iterable

from proconsul.diagnostics.sites.history.routine import is_repeated_enrolment, with_routine
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, JWT_PROVIDER
from proconsul.rpc import methods as m
from proconsul.rpc.methods.streams import SNAPSHOT_RESTORE
from proconsul.util.address import host_port
from proconsul.util.clock import rfc3339

_PREDICATES = {
    c.SIGN_IN: "signed in",
    c.COMMIT: "changed the membership",
    SNAPSHOT_RESTORE.name: "restored a snapshot",
    m.ACL_LOGOUT.name: "signed out",
    m.INVITATION_CREATE.name: "created an invitation",
    m.INVITATION_REVOKE.name: "revoked an invitation",
    m.INVITATION_REDEEM.name: "enrolled a machine",
    m.PEOPLE_ADD.name: "gave a person another role",
    m.PEOPLE_SET_SSH_ACCESS.name: "changed the SSH access of a person",
    m.PEOPLE_RESTRICT.name: "changed which identities `*` admits",
    m.PEOPLE_REMOVE.name: "removed a person",
    m.MACHINES_REVOKE.name: "revoked a machine",
    m.MACHINES_GRANT.name: "changed the services of a machine",
}
_OF_CALLS: dict[str, str] = {
    CallOutcome.CONNECTED: "connected to",
    CallOutcome.REFUSED: "was refused a call to",
    CallOutcome.FAILED: "could not reach",
    CallOutcome.FORWARDING: "forwarded a port to",
}
_OF_OTHER_OUTCOMES = {
    "denied": "was refused {}",
    "unknown": "called {}, with an unknown outcome",
    "failure": "called {}, which failed after these changes",
}


def may_read_change(authorizer: Authorizer, change: c.RecordedChange) -> bool:
    """Returns True if the token may read the object of an entry.

    The entry is about                       The token needs
    a config entry or intentions             what a read of that entry needs
    a certificate or a call of a person      `acl:read`, and `service:read` on the identity
    ACLs, membership, sign-ins               `acl:read`
    an object whose name was redacted        `acl:write`
    a failed write to config entries         `acl:write`, because its details can name many of them
    """
    is_about_entries = change.action.startswith(("ConfigEntry.", "Intention."))
    if change.is_name_redacted or (is_about_entries and change.kind not in ENTRY_TYPES):
        return authorizer.acl_write()
    if change.kind == JWT_PROVIDER and not authorizer.secret_keys_read():
        return False  # A provider with a secret key is hidden, and the entry does not say whether it has one.
    if is_about_entries:
        return ENTRY_TYPES[change.kind](name=change.name).can_read(authorizer)
    return authorizer.acl_read() and (
        change.kind != c.IDENTITY or authorizer.service_read(change.name)
    )


def change_entries(
    changes: Iterable[c.RecordedChange], authorizer: Authorizer
) -> tuple[c.ChangeEntry, ...]:
    """Returns the entries that the token may read, the oldest first."""
    readable = (row for row in changes if may_read_change(authorizer, row))
    return tuple(
        c.ChangeEntry(
            time=rfc3339(row.at_ns // 10**9) or "",
            author=_author(row.author, authorizer),
            accessor=row.author.accessor_id,
            action=row.action,
            outcome=row.outcome,
            kind=row.kind,
            name=row.name,
            summary=_summary(row),
            # A restore's lines name intentions and config entries, which `acl:read` does not show.
            difference=()
            if row.action == SNAPSHOT_RESTORE.name and not authorizer.acl_write()
            else row.difference,
            person=row.author.person,
            is_routine=is_routine,
        )
        for row, is_routine in with_routine(sorted(readable, key=lambda row: row.at_ns))
    )


def _author(author: c.ChangeAuthor, authorizer: Authorizer) -> str:
    """Returns a person's name, or else a token's accessor. The token's description needs `acl:read`."""
    if author.person or not author.accessor_id:
        return author.person or author.description or "an unidentified caller"
    is_described = author.description and authorizer.acl_read()
    return f"the token {author.accessor_id}" + (f" ({author.description})" if is_described else "")


def _summary(row: c.RecordedChange) -> str:
    if row.action == m.FEDERATION_REPORT_DIAL.name:
        verb = _OF_CALLS.get(row.call, "dialled")
        return f'{verb} "{row.details}" as {row.name} [the client\'s own word]'
    if row.outcome != "success":
        predicate = _OF_OTHER_OUTCOMES.get(row.outcome, "called {}").format(row.action)
    elif is_repeated_enrolment(row):
        predicate = "asked again for the credentials of a listed machine"
    elif row.kind == c.IDENTITY:
        predicate = f"got a certificate for {row.name}"
    elif row.kind:
        return f"{row.details} the {row.kind} {row.name}"
    else:
        predicate = _PREDICATES.get(row.action, f"called {row.action}")
    return f"{predicate}: {_readable(row.details)}" if row.details else predicate


def _readable(details: str) -> str:
    """Rewrites the stored fields that are spelled as in Python: Unix times, addresses and flags."""

    def time(match: re.Match[str]) -> str:
        return f"expires={rfc3339(int(match[1]))}"

    def address(match: re.Match[str]) -> str:
        return f"address={host_port((match[1], int(match[2])))}"

    def flags(match: re.Match[str]) -> str:
        names = (field.removesuffix("=True").removeprefix("is_") for field in match[0].split())
        return f"({', '.join(names).replace('_', ' ')})"

    details = re.sub(r"(?<!\S)expires_s=([1-9][0-9]{0,10})(?!\S)", time, details)
    details = re.sub(r"(?<!\S)address=\[([0-9a-f.:]+), ([0-9]+)\](?!\S)", address, details)
    return re.sub(r"(?<!\S)[a-z_]+=True(?: [a-z_]+=True)*(?!\S)", flags, details)
