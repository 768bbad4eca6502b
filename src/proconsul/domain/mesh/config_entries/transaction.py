"""The request that changes several config entries and a directory's record at once (see `gitops`).

It is also the command in the log. Consul has nothing like it.
"""

from collections.abc import Iterator
from typing import Annotated, Self, override

from msgspec import UNSET, Raw, UnsetType

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import NIL, GoStruct, SelfMarshalled, Uint64, encode, is_nil
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.codec.unknown_fields import decode_whole
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.directories import (
    BRANCHES_MAX,
    CLAIM_CHARS_MAX,
    DIRECTORY_ID,
    Checkout,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.opaque import lacking_fields
from proconsul.util.errors import WireError
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

KEEP = "keep"
"""The operation that leaves an entry as it is, and changes only its claim."""


class TransactionChange(GoStruct, frozen=True, gc=False):
    """What happens to one entry. `modify_index` and `owner` are conditions of the whole transaction."""

    op: str = ""
    """`UPSERT`, `DELETE` or `KEEP`."""
    kind: str = ""
    name: str = ""
    modify_index: Uint64 = 0
    """The index of the stored entry, or 0 if there must be none."""
    owner: str = ""
    """The directory to which the entry belongs now, or "" if it must belong to none."""
    entry: c.ConfigEntry | None = None
    """None unless the operation is `UPSERT`."""
    claim: EntryClaim | None = None
    """The directory's claim afterwards. With None, the entry then belongs to no directory."""

    @property
    def key(self) -> tuple[str, str]:
        """The key of the entry in the state."""
        return self.kind, go_lower(self.name)

    @property
    def title(self) -> str:
        """The kind and the name, for messages."""
        return f"{self.kind} {go_quote(self.name)}"

    def problems(self) -> Iterator[str]:
        """Yields what makes the change malformed. It does not validate the entry."""
        if self.kind not in c.ENTRY_TYPES:
            yield "proconsul does not have this kind"
        if self.op not in (c.UPSERT, c.DELETE, KEEP):
            yield f"Op must be {c.UPSERT}, {c.DELETE} or {KEEP}"
        if (self.op == c.UPSERT) != (self.entry is not None):
            yield f"Entry is required with the Op {c.UPSERT}, and not allowed with any other"
        for part in (self.entry, self.claim):
            if part is not None and (part.kind, part.name) != (self.kind, self.name):
                yield "its Entry and its Claim must have the same Kind and Name"
        claim = self.claim or EntryClaim()
        notes = (claim.digest, claim.origin, claim.datacenter)
        if not all(map(_is_utf8, (claim.name, *notes))) or max(map(len, notes)) > CLAIM_CHARS_MAX:
            yield f"each field of its Claim must be UTF-8 of at most {CLAIM_CHARS_MAX} characters"


def _is_utf8(value: str) -> bool:
    """Records are JSON, which cannot hold other bytes."""
    return value.encode(errors="replace").decode() == value


class _EncodedChange(GoStruct, frozen=True, gc=False):
    op: str = ""
    kind: str = ""
    name: str = ""
    modify_index: Uint64 = 0
    owner: str = ""
    entry: Raw = NIL
    claim: EntryClaim | None = None


class _EncodedTransaction(GoStruct, frozen=True, gc=False):
    datacenter: str = ""
    token: str = ""
    directory: str = ""
    revision: str = ""
    next_revision: str = ""
    export: str = ""
    changes: tuple[_EncodedChange, ...] = ()
    checkout: Checkout | UnsetType = UNSET
    keeps_superseded: bool | UnsetType = UNSET


class EntryTransaction(SelfMarshalled, frozen=True, gc=False):
    """All changes of one `config apply`. Either all of them are made, or none."""

    datacenter: str = ""
    token: str = ""
    directory: str = ""
    revision: str = ""
    """A condition: the revision of the directory's record, or "" if it must have none."""
    next_revision: str = ""
    """The leader chooses it."""
    export: str = ""
    """The ID of the export that the directory has, if any."""
    changes: tuple[TransactionChange, ...] = ()
    checkout: Annotated[Checkout | None, Capability.CHECKOUTS, Tag.DROPPABLE] = None
    """Where the changes come from. With None, the record loses its checkouts, so the leader sets it."""
    keeps_superseded: Annotated[bool, Capability.SUPERSEDED_VERSIONS, Tag.DROPPABLE] = False
    """The leader sets it if all servers can. Otherwise the records lose them, as on an older server."""

    def problems(self) -> Iterator[str]:
        """Yields what makes the request malformed. It does not validate the entries."""
        if not DIRECTORY_ID.fullmatch(self.directory):
            yield "Directory must have 1 to 64 letters, digits, dots, dashes or underscores"
        if self.export and not DIRECTORY_ID.fullmatch(self.export):
            yield "Export must have the same form as Directory"
        if not self.changes:
            yield "Changes must not be empty"
        seen = set()
        for change in self.changes:
            yield from (f"{change.title[:200]}: {problem}" for problem in change.problems())
            if change.key in seen:
                yield f"{change.title[:200]} is changed twice"
            seen.add(change.key)
        checkout = self.checkout or Checkout()
        names = (checkout.revision, checkout.commit, checkout.folder, checkout.worktree)
        digests = (entry.committed_digest for entry in checkout.entries)
        if not all(
            DIRECTORY_ID.fullmatch(name) for name in (*names, *checkout.branches, *digests) if name
        ):
            yield "each ID and digest in Checkout must have the same form as Directory"
        if len(checkout.branches) > BRANCHES_MAX:
            yield f"Checkout may have at most {BRANCHES_MAX} Branches"
        keys = [(entry.kind, go_lower(entry.name)) for entry in checkout.entries]
        is_text = all(_is_utf8(entry.name) for entry in checkout.entries)
        if len(seen.intersection(keys)) != len(keys) or not is_text:
            yield "the Entries of Checkout must be among the Changes, each once"

    @override
    def to_wire(self) -> bytes:
        changes = (
            _EncodedChange(
                op=change.op,
                kind=change.kind,
                name=change.name,
                modify_index=change.modify_index,
                owner=change.owner,
                entry=NIL if change.entry is None else Raw(encode(change.entry)),
                claim=change.claim,
            )
            for change in self.changes
        )
        message = _EncodedTransaction(
            datacenter=self.datacenter,
            token=self.token,
            directory=self.directory,
            revision=self.revision,
            next_revision=self.next_revision,
            export=self.export,
            changes=tuple(changes),
            checkout=self.checkout or UNSET,
            keeps_superseded=self.keeps_superseded or UNSET,
        )
        return encode(message)

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        message = decode_large(data, _EncodedTransaction)
        changes = (
            TransactionChange(
                op=change.op,
                kind=change.kind,
                name=change.name,
                modify_index=change.modify_index,
                owner=change.owner,
                entry=_decode_entry(change),
                claim=change.claim,
            )
            for change in message.changes
        )
        return cls(
            datacenter=message.datacenter,
            token=message.token,
            directory=message.directory,
            revision=message.revision,
            next_revision=message.next_revision,
            export=message.export,
            changes=tuple(changes),
            checkout=message.checkout or None,
            keeps_superseded=message.keeps_superseded is True,
        )


def _decode_entry(change: _EncodedChange) -> c.ConfigEntry | None:
    """Raises `WireError` for a kind or a field of a newer agent, because it could be a restriction."""
    if is_nil(change.entry):
        return None
    if change.kind not in c.ENTRY_TYPES:
        raise WireError(f"this server lacks the kind {go_quote(change.kind[:64])}: upgrade it")
    entry, unknown = decode_whole(bytes(change.entry), c.ENTRY_TYPES[change.kind])
    for path in lacking_fields(unknown):
        raise WireError(f"this server lacks the field {path[:200]} of {change.kind}: upgrade it")
    return entry
