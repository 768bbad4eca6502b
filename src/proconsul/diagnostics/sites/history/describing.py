"""Turns queued events into entries of the history, with the audit log's allowlist and redaction.

`drafts` compares rows of any size, so it needs a thread unless the event `is_small`.
`redacted` then works on a few short lines.

A field outside the allowlist is shown only by its name. So an entry says that a policy's rules have changed,
but not how. If two writes overlap on one row, both entries say so. If a write's outcome is unknown, its entry
says so, and has the request's fields instead of a difference.

See docs/design/diagnosis.md.
"""

import logging
import secrets
from collections.abc import Callable, Iterable, Iterator
from copy import replace

from proconsul.audit import objects, outcomes
from proconsul.audit.differences import difference, phrase
from proconsul.audit.redaction import Redactor
from proconsul.diagnostics.sites.history.routine import is_upkeep
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import encode
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.domain.diagnosis.history import DialReport
from proconsul.rpc import methods as m
from proconsul.server.writes.change_queue import PendingChange, RowVersions
from proconsul.util.printable import printable

log = logging.getLogger("proconsul.federation")

SMALL_BYTES_MAX = 8192
LINES_MAX = 40
DIFFERENCE_CHARS_MAX = 3000
CONCURRENT = "another write was in flight, and the difference may include it"
_OF_CALLS: dict[str, outcomes.Outcome] = {
    CallOutcome.REFUSED: outcomes.DENIED,
    CallOutcome.FAILED: outcomes.FAILURE,
}


def is_small(change: PendingChange) -> bool:
    """Returns True if describing the event takes less time than handing it to a thread would."""
    if change.rows is None or change.error is not None or change.membership:
        return False
    rows = [row for versions in change.rows for row in (versions.before, versions.after) if row]
    return len(rows) <= 2 and sum(len(encode(row)) for row in rows) <= SMALL_BYTES_MAX


def drafts(changes: Iterable[PendingChange]) -> list[tuple[c.RecordedChange, str]]:
    """Returns the unredacted entries of the events, each with the token of its request."""
    found = []
    for change in changes:
        try:
            found += [(entry, getattr(change.request, "token", "")) for entry in draft(change)]
        except Exception:  # A request that we cannot describe must not block all later ones.
            log.exception("the history lacks an event: action=%s", change.action)
    return found


def draft(change: PendingChange) -> list[c.RecordedChange]:
    """Returns an entry for each object that the event has changed. They are not redacted yet."""
    outcome = _outcome(change)
    entry = c.RecordedChange(
        change.at_ns, 0, change.pool, _author(change), change.action, outcome.name
    )
    if change.method is m.FEDERATION_REPORT_DIAL:
        return [_of_call(entry, change.request)]
    entry = replace(entry, is_upkeep=is_upkeep(change))
    entries = []
    is_described = outcome.name == "failure"
    if change.rows is not None and outcome is outcomes.SUCCESS:
        entries = [row for versions in change.rows for row in _of_row(entry, versions, change)]
        is_described = True
    if change.membership or not is_described:
        kind, name, details = _object(change)
        lines = (*change.difference, *(f"+ {phrase(row)}" for row in change.membership))
        entries.append(replace(entry, kind=kind, name=name, details=details, difference=lines))
    return entries


def _of_call(entry: c.RecordedChange, report: DialReport) -> c.RecordedChange:
    call = report.outcome if report.outcome in tuple(CallOutcome) else ""
    return replace(
        entry,
        outcome=_OF_CALLS.get(call, outcomes.SUCCESS).name,
        kind=c.IDENTITY,
        name=report.service,
        details=report.target,
        call=call,
    )


def _outcome(change: PendingChange) -> outcomes.Outcome:
    if change.error is not None:
        return outcomes.of_message(change.error)
    if change.method is None:
        return outcomes.SUCCESS
    return outcomes.of_response(change.method, change.request, change.response)


def _author(change: PendingChange) -> c.ChangeAuthor:
    token = change.token
    if change.sender or token is None:
        return c.ChangeAuthor(description=change.sender, group=change.sender)
    person = person_of(token)
    accessor = token.accessor_id or "legacy"
    # A workload gets a new token with each login.
    group = f"person {person}" if person else f"token {token.auth_method or accessor}"
    return c.ChangeAuthor(person, accessor, token.description, group)


def _of_row(
    entry: c.RecordedChange, versions: RowVersions, change: PendingChange
) -> Iterator[c.RecordedChange]:
    kind, before, after = versions
    if before is after:
        return
    lines = difference(before, after)
    if before is not None and after is not None and not lines:
        return
    row = before if after is None else after
    if isinstance(row, ACLToken):
        kind = c.TOKEN
        name = row.accessor_id
    else:
        name = row.id if kind == c.BINDING_RULE else row.name
    verb = "changed"
    if before is None:
        verb = "created"
    elif after is None:
        verb = "deleted"
    if change.is_concurrent:
        lines.insert(0, f"? {CONCURRENT}")
    yield replace(entry, kind=kind, name=name, details=verb, difference=tuple(lines))


def _object(change: PendingChange) -> tuple[str, str, str]:
    """Returns the kind and the name of what an event is about, and the fields of its audit line."""
    method = change.method
    if method is None:
        return "", "", change.details or phrase(change.response)
    fields = objects.of_request(method, change.request)
    if change.error is None:
        fields |= objects.of_response(method, change.request, change.response)
    del fields["rpc"], fields["datacenter"]
    if method is m.CONNECT_CA_SIGN and change.error is None:
        return c.IDENTITY, change.response.service, phrase(fields)
    return "", "", phrase(fields)


def redacted(
    entry: c.RecordedChange, secret: str, is_secret: Callable[[str], bool]
) -> c.RecordedChange:
    """Returns the entry as it is stored: with an ID, without secrets, and with a limited difference.

    `secret` is the token of the request, and `is_secret` recognises the secrets of other tokens.
    """
    redactor = Redactor(secret, is_secret, LINES_MAX)

    def clean(text: str) -> str:
        return printable(redactor.redact(text))

    lines: list[str] = []
    capacity = DIFFERENCE_CHARS_MAX
    for line in map(clean, entry.difference[:LINES_MAX]):
        capacity -= len(line)
        if capacity < 0:
            break
        lines.append(line)
    if omitted := len(entry.difference) - len(lines):
        lines.append(f"? {omitted} more lines were not kept")
    name = clean(entry.name)
    return replace(
        entry,
        id=secrets.randbits(48),
        author=replace(entry.author, description=clean(entry.author.description)),
        name=name,
        is_name_redacted=name != entry.name,
        details=clean(entry.details),
        difference=tuple(lines),
    )
