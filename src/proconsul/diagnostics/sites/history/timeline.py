"""Converts the timeline of release 0.3.0 into episodes, once, before the server reads its history.

That timeline lists the changes of tracks, such as a link or a gateway, as one server saw them. A state lasts
until the next change of its track, and becomes an episode:

    track and state             episode                                   in the history of
    leader works, or fails      `leader`, or `no-leader`                  this site
    server fails                `server-down`                             this site
    gateway fails               `unhealthy`                               its site
    link fails, or is offline   `no-contact`, or `offline` on the primary the other site on the primary
    peer fails, or is pending   the cause that was recorded               this site
    bundle                      `trust-bundle`                            this site

A secondary keeps no history of other sites, so their gateways stay only in the original file. No time becomes
observed, because the timeline did not record services, and a time without a fault must not look healthy.
"""

import logging
from collections.abc import Iterator, Sequence
from copy import replace
from pathlib import Path

from msgspec import field

from proconsul.cluster.identity import Identity
from proconsul.diagnostics.sites.history.store import site_file
from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.findings import Cause, Severity
from proconsul.domain.federation.history import UnixSeconds
from proconsul.domain.golang.json import to_json
from proconsul.federation.status.history import recorder
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat
from proconsul.util.printable import printable

log = logging.getLogger("proconsul.federation")

PEERS_FILE = "peers.json"
CONVERTED = ".converted-"
"""Follows the name of an original file, and is followed by the time."""


class _Change(GoStruct, frozen=True):
    """The track of `datacenter`, `kind` and `subject` has a new state."""

    unix_s: UnixSeconds
    datacenter: str
    kind: str
    subject: str
    state: str
    detail: str = ""


class _Events(GoStruct, frozen=True):
    changes: tuple[_Change, ...] = ()
    last_seen: dict[str, UnixSeconds] = field(default_factory=dict)


def convert(data_dir: Path, identity: Identity) -> None:
    """Adds the timeline to the files of the sites, and renames its own files. It blocks.

    An interrupted conversion is repeated, which changes nothing twice. Errors are only logged.
    """
    directory = data_dir / "history"
    events_path = directory / recorder.FILE
    try:
        events = FileFormat.of(_Events).read_or_keep(events_path)
        if events and events.changes:
            _add(directory, events.changes, identity)
            atomic_file.rename_aside(events_path, CONVERTED)
            saved = recorder.Saved(events.last_seen)
            FileFormat.of(recorder.Saved).write(events_path, to_json(saved))
        if changes := FileFormat.of(list[_Change]).read_or_keep(directory / PEERS_FILE):
            _add(directory, changes, identity)
            atomic_file.rename_aside(directory / PEERS_FILE, CONVERTED)
    except OSError as error:
        log.warning("failed to convert the earlier history: error=%s", error)


def _add(directory: Path, changes: Sequence[_Change], identity: Identity) -> None:
    sites: dict[str, list[h.Episode]] = {}
    for change, (began_s, until_s), is_open in _states(changes):
        site = change.datacenter
        if change.kind == "link" and identity.is_primary:
            site = change.subject
        episode = _episode(change, identity)
        if episode and (identity.is_primary or site == identity.datacenter):
            row = replace(episode, began_s=began_s, until_s=until_s, is_open=is_open)
            sites.setdefault(site, []).append(row)
    file = FileFormat.of(h.SiteHistory)
    for site, episodes in sites.items():
        path = directory / site_file(site)
        known = file.read_or_keep(path) or h.SiteHistory(site)
        converted = h.SiteHistory(site, episodes=tuple(episodes))
        file.write(path, to_json(h.trim(h.merge(known, converted))))


def _states(changes: Sequence[_Change]) -> Iterator[tuple[_Change, h.Period, bool]]:
    """Yields each change, the time for which its state held, and whether its end is unknown.

    The timeline does not say when a server stopped. So the states of a run end with its last change. A new
    run begins with a change of the kind `start`, or in the file of the peers with a state that is repeated.
    """
    held: dict[tuple[str, str, str], tuple[_Change, int]] = {}
    at_s = 0
    for change in changes:
        track = change.datacenter, change.kind, change.subject
        before = held[track][0] if track in held else None
        is_repeated = before is not None and replace(before, unix_s=change.unix_s) == change
        if change.kind == "start" or is_repeated:
            yield from ((row, (began_s, at_s), True) for row, began_s in held.values())
            held.clear()
        at_s = max(at_s, int(change.unix_s))  # A clock may step back.
        if track in held:
            row, began_s = held[track]
            yield row, (began_s, at_s), False
        held[track] = change, at_s
    yield from ((row, (began_s, at_s), True) for row, began_s in held.values())


def _episode(change: _Change, identity: Identity) -> h.Episode | None:
    """Returns the episode of a state without its times, or None if the state is not worth one."""
    subject = printable(change.subject)
    detail = printable(change.detail)
    # The server may have been isolated, so the reasons say who saw a fault.
    server = f"the server {identity.node_name}"
    match change.kind, change.state:
        case "leader", "works":
            return h.Episode(h.LEADER, Severity.NOTE, detail, reason=f"{detail} is the leader")
        case "leader", "fails":
            finding = _finding(routes.NO_LEADER, identity.node_name, f"{server} knows no leader")
            return replace(finding, is_leaderless=True)
        case "server", "fails":
            return _finding(
                routes.SERVER_DOWN, subject, f"{server} gets no response from {subject}"
            )
        case "gateway", "fails":
            node = subject.partition("/")[0]
            return _finding(health.GATEWAY_UNHEALTHY, node, f"a gateway on {node} is critical")
        case "link", "offline" if identity.is_primary:
            return _finding(routes.OFFLINE, "", f"{subject} is offline")
        case "link", "fails" | "offline":
            reason = f"{server} of {identity.datacenter} gets no response from {subject}"
            return h.Episode(h.NO_CONTACT, Severity.NOTE, "", "site", subject, reason)
        case "peer", "fails" | "pending":
            reason = f"the stream of the peer {subject} does not work"
            return h.Episode(detail, Severity.CRITICAL, "", "peer", subject, reason)
        case "bundle", "works":
            reason = (
                f"the peer {subject} has the trust bundle {detail}, by an earlier kind of digest"
            )
            return h.Episode(h.TRUST_BUNDLE, Severity.NOTE, detail, "peer", subject, reason)
        case _:
            return None


def _finding(cause: Cause, node: str, reason: str) -> h.Episode:
    return h.Episode(cause.code, cause.severity, node, reason=reason)
