"""Reads and writes the primary's config entries through the HTTP API. All methods raise `CommandError`."""

from copy import replace
from dataclasses import dataclass, field

import msgspec

from proconsul.client import ApiError, Client, calls
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import WRITE, PolicyRules
from proconsul.domain.codec.json_view import View
from proconsul.domain.errors import PermissionDeniedError, UnknownKindError, UnknownMethodError
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.directories import DirectoryRecords
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.gitops.documents import HIDDEN, EntryVersion, Versions
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.listing import some_names

_ANY_NAME = "any_other"
_READ_REMEDY = (
    'Use a token with operator = "read", and with policy = "read" and intentions = "read" for'
    ' service_prefix ""'
)


def is_derived(entry: kinds.ConfigEntry) -> bool:
    """Returns True for an entry that only servers write, such as a `bound-api-gateway`."""
    return not entry.can_write(Authorizer(PolicyRules(acl=WRITE), default_allow=True))


@dataclass
class PrimaryState:
    """The entries that users can write, and the records of all directories, as one token sees them."""

    records: DirectoryRecords | None
    """None if the agent or the servers run Consul, which has none."""
    stored: Versions = field(default_factory=dict)
    unknown_kinds: set[str] = field(default_factory=set)
    """The kinds that count as empty, because the agent or the servers lack them."""
    filtered_kinds: list[str] = field(default_factory=list)
    """The kinds of which the token may not read all entries."""

    def require_all(self, reason: str) -> None:
        """Raises unless the token may read all entries. `reason` says why that is needed."""
        if self.filtered_kinds:
            raise CommandError(
                f"The token may not read all {some_names(self.filtered_kinds)} entries, {reason}."
                f" {_READ_REMEDY}"
            )


def read_state(client: Client) -> PrimaryState:
    """Reads the datacenter that `client` addresses. The reads are not atomic, but a transaction notices that.

    The records are read first. An `apply` in between then causes a conflict, and cannot hide one.
    """
    state = PrimaryState(_read_records(client))
    for kind in kinds.ENTRY_TYPES:
        versions = map(_decode, _list(client, kind, state))
        state.stored |= {row.key: row for row in versions if not is_derived(row.entry)}
    return state


def _read_records(client: Client) -> DirectoryRecords | None:
    try:
        response = client.send(calls.config.directories())
    except PermissionDeniedError as error:
        raise CommandError(
            f"Cannot read the primary's entries: {error}\n{_READ_REMEDY}, and run the command"
            " outside of a branch"
        ) from None
    except ApiError as error:
        if error.status in (404, 405) or isinstance(error, UnknownMethodError):
            return None
        raise
    records: DirectoryRecords = msgspec.json.decode(response.body, type=DirectoryRecords)
    return records


def _list(client: Client, kind: str, state: PrimaryState) -> list[View]:
    try:
        response = client.send(calls.config.list(kind, consistent=True))
        if client.settings.token in (None, "", ANONYMOUS_SECRET):
            # Servers do not tell anonymous callers that a list was filtered.
            client.config.get(kind, _ANY_NAME)
    except UnknownKindError:
        if kind != kinds.SERVICE_INTENTIONS:
            state.unknown_kinds.add(kind)
            return []
        raise CommandError(
            "The primary keeps no intentions in config entries: upgrade its servers"
        ) from None
    except PermissionDeniedError as error:
        raise CommandError(
            f"Cannot read the primary's {kind} entries: {error}\n{_READ_REMEDY}"
        ) from None
    if response.headers.get("x-consul-results-filtered-by-acls"):
        state.filtered_kinds.append(kind)
    return response.result()


def require_readable(client: Client, state: PrimaryState, files: Versions) -> None:
    """Raises if the entry of a file may only seem to be missing, because the token may not read it."""
    for key, version in files.items():
        if key not in state.stored and key[0] in state.filtered_kinds:
            with error_prefix(f"Cannot read the primary's {version.title}"):
                client.config.get(version.entry.KIND, version.entry.name)


def _decode(body: View) -> EntryVersion:
    if body.get("PrivateKey") == "":  # The token may not read it.
        body = body | {"PrivateKey": HIDDEN}
    failed = f"Cannot read the primary's {body.get('Kind')} {body.get('Name')}"
    with error_prefix(failed, ConfigEntryError, WeakDecodeError):
        version = EntryVersion.of({key: body[key] for key in body if key != "Status"})
    entry = replace(
        version.entry,
        create_index=body.get("CreateIndex", 0),
        modify_index=body.get("ModifyIndex", 0),
    )
    return EntryVersion(entry, version.notes, version.has_site_disconnects)
