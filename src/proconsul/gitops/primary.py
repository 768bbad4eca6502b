"""Reads and writes the primary's config entries through the HTTP API. All methods raise `CommandError`."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from msgspec.structs import replace

from proconsul.client import ApiError, Client, calls
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import PolicyRules
from proconsul.domain.codec.json_view import View
from proconsul.domain.errors import PermissionDeniedError, UnknownKindError
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.gitops.changes import PlannedChange, Versions
from proconsul.gitops.documents import HIDDEN, EntryVersion
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.defaults import ANONYMOUS_SECRET

_ANY_NAME = "any_other"
_NO_INDEX = (1 << 63) - 1
"""No entry has this index, so a check-and-set with it writes nothing."""
_ATTEMPTS = 3
_READ_REMEDY = (
    'Use a token with operator = "read", and with policy = "read" and intentions = "read" for'
    ' service_prefix ""'
)


def is_derived(entry: kinds.ConfigEntry) -> bool:
    """Returns True for an entry that only servers write, such as a `bound-api-gateway`."""
    return not entry.can_write(Authorizer(PolicyRules(), default_allow=True))


class PrimaryEntries:
    """The entries of the datacenter that `client` addresses."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.unknown_kinds: set[str] = set()
        """The kinds that `read_all` took for empty, because the agent or the servers lack them."""

    def read_all(self) -> Versions:
        """Returns every entry that users can write. A token that sees only a part is refused."""
        versions = (_decode(body) for kind in kinds.ENTRY_TYPES for body in self._list(kind))
        return {row.key: row for row in versions if not is_derived(row.entry)}

    def _list(self, kind: str) -> list[View]:
        try:
            response = self.client.send(calls.config.list(kind, consistent=True))
            if self.client.settings.token in (None, "", ANONYMOUS_SECRET):
                # Servers do not tell anonymous callers that a list was filtered.
                self.client.config.get(kind, _ANY_NAME)
        except UnknownKindError:
            if kind != kinds.SERVICE_INTENTIONS:
                self.unknown_kinds.add(kind)
                return []
            raise CommandError(
                "The primary keeps no intentions in config entries: upgrade its servers"
            ) from None
        except PermissionDeniedError as error:
            raise CommandError(
                f"Cannot read the primary's {kind} entries: {error}\n{_READ_REMEDY}, and run the"
                " command outside of a branch"
            ) from None
        if response.headers.get("x-consul-results-filtered-by-acls"):
            raise CommandError(f"The token may not read all {kind} entries. {_READ_REMEDY}")
        return response.result()

    def default_policies(self) -> tuple[bool, ...]:
        """Returns whether calls pass without an intention: `(True,)`, `(False,)`, or both if unknown."""
        intention = self.client.intention
        # An intention for all services covers only the default namespace, unless it names all.
        if all(row.destination_namespace != kinds.WILDCARD for row in intention.list()):
            with suppress(ApiError):
                nobody = f"{_ANY_NAME}/{_ANY_NAME}"
                return (intention.check(source=nobody, destination=nobody).allowed,)
        return True, False

    def dry_run(self, change: PlannedChange, *, fits_now: bool) -> None:
        """Lets the leader check a change, without effect. Unless it `fits_now`, only permissions count."""
        try:
            self.client.config.put(change.body(), cas=_NO_INDEX)
        except ApiError as error:
            if isinstance(error, PermissionDeniedError) or (fits_now and change.wanted):
                raise CommandError(f"The primary refuses to {change.action}: {error}") from None

    def require_all_unchanged(self, expected: Versions) -> None:
        """Checks that no entry has changed. Reading each kind is not atomic, and planning takes time."""
        present = self.read_all()
        for key in sorted(present | expected):
            _require_same(key, present.get(key), expected.get(key))

    def require_unchanged(self, keys: Iterable[EntryKey], expected: Versions) -> None:
        """Checks that these entries still have the expected contents, or are still absent."""
        for key in sorted(keys):
            self._read_unchanged(key, expected.get(key))

    def write(self, change: PlannedChange) -> str | None:
        """Makes a change with check-and-set, and returns the agent's warning if it has one.

        A new status or a renewed certificate is no conflict.
        """
        warning = None
        stored = change.stored
        config = self.client.config
        for _ in range(_ATTEMPTS):
            index = stored.entry.modify_index if stored else 0
            with error_prefix(f"Cannot {change.action}"):
                if change.wanted is None:
                    entry = change.subject.entry
                    is_done = config.delete_with_cas(entry.KIND, entry.name, index)
                else:
                    body = PlannedChange(change.wanted, stored, change.mark).body()
                    response = self.client.send(calls.config.put(body, cas=index))
                    is_done = response.result()
                    warning = response.headers.get("x-proconsul-warning")
            if is_done:
                return warning
            stored = self._read_unchanged(change.key, change.stored)
        raise CommandError(
            f"Cannot {change.action}: its index does not match. Run the command on a server of the primary"
        )

    def _read_unchanged(self, key: EntryKey, expected: EntryVersion | None) -> EntryVersion | None:
        body = self.client.config.get(*key, consistent=True)
        found = _decode(body) if body else None
        _require_same(key, found, expected)
        return found


def _require_same(key: EntryKey, found: EntryVersion | None, expected: EntryVersion | None) -> None:
    if not (found.is_like(expected) if found and expected else found is expected):
        raise CommandError(
            f"The {' '.join(key)} was changed meanwhile, so the remaining changes were not made."
            " Look at `proconsul config diff`, and repeat the command"
        )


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
    return EntryVersion(entry, version.notes)
