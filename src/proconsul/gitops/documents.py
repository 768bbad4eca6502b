"""The form in which files and stored entries are compared: what a user would write, and nothing else.

It has no defaults, indexes, statuses or notes of our commands. It follows the declarations of the fields, so
a new kind needs nothing here.
"""

import json
import re
from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from typing import Any

from msgspec import UNSET, Struct

from proconsul.domain.codec.json_view import View, json_view
from proconsul.domain.fields import RAFT_INDEXES, Field, declared_fields
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.intention_permissions import source_type
from proconsul.domain.mesh.config_entries.jwt_provider import LocalJWKS
from proconsul.domain.mesh.config_entries.keys import EntryKey, key_of
from proconsul.domain.mesh.config_entries.site_names import SPELLING_NOTE, as_written
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.util.command_errors import CommandError, error_prefix

HIDDEN = "<hidden>"
"""Stands for a secret key. In a file, it means the key that is stored."""
APPLIED_NOTE = "proconsul-applied"
"""The note that release 0.3.0 left in the entries that it applied."""
_NOTE_PREFIX = "proconsul-"
_PRIVATE_KEY = re.compile(
    r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----.*?(-----END [A-Z0-9 ]*PRIVATE KEY-----\s*|\Z)",
    re.DOTALL,
)
_DIGEST_CHARS = 16


@dataclass(frozen=True, repr=False)
class EntryVersion:
    """A normalised entry from a file or from the primary. Only the latter has indexes and notes."""

    entry: kinds.ConfigEntry
    notes: dict[str, str] = field(default_factory=dict)
    """The metadata that our commands keep for themselves. It is no part of `entry`."""
    has_site_disconnects: bool = False
    """True if the stored entry has those requests. They are no part of `entry`, and the leader keeps them."""

    @classmethod
    def of(cls, raw: View) -> EntryVersion:
        """Decodes JSON or HCL. Raises `ConfigEntryError` or `WeakDecodeError`."""
        entry = from_map(raw).normalize().replacing(None)
        meta = entry.meta or {}
        notes = {key: value for key, value in meta.items() if key.startswith(_NOTE_PREFIX)}
        entry = replace(entry, meta={key: meta[key] for key in meta if key not in notes})
        if isinstance(entry, kinds.MeshConfigEntry) and entry.site_disconnects:
            return cls(replace(entry, site_disconnects=UNSET), notes, has_site_disconnects=True)
        return cls(entry, notes)

    @property
    def key(self) -> EntryKey:
        return key_of(self.entry)

    @property
    def title(self) -> str:
        """The kind and the name, for messages."""
        return f"{self.entry.KIND} {self.entry.name}"

    @cached_property
    def document(self) -> View:
        """The JSON that `config write` would take, with secret keys."""
        view = {"Kind": self.entry.KIND} | _sparse(self.entry, json_view(self.entry))
        return dict(json.loads(to_json(view)))

    @cached_property
    def public(self) -> View:
        """The document with `HIDDEN` in place of each secret key."""
        return dict(_redact(self.document))

    @cached_property
    def digest(self) -> str:
        """Tells versions apart. It covers no secret, since an export commits it to git."""
        return _hash(_encode(self.public))

    @cached_property
    def secrets(self) -> list[str]:
        """The values with a secret key that every reader of the entry gets.

        The key of a certificate is not among them. It changes only together with the certificate.
        """
        is_certificate = self.entry.KIND == kinds.INLINE_CERTIFICATE
        return [] if is_certificate else sorted(_hidden_values(self.document, self.public))

    @property
    def whole_digest(self) -> str:
        """`digest`, followed by a digest of the secrets if there are any. It is never written to a file."""
        return self.digest + (_hash(json.dumps(self.secrets)) if self.secrets else "")

    def has_digest(self, digest: str) -> bool:
        """Returns True for either digest of this version."""
        return digest in (self.digest, self.whole_digest)

    @property
    def requests(self) -> dict[str, str]:
        """The notes that must outlast a write, such as those of `intention disconnect`."""
        others = APPLIED_NOTE, SPELLING_NOTE
        return {key: value for key, value in self.notes.items() if key not in others}

    @property
    def spelling(self) -> dict[str, str]:
        """The note that its sites were written in the names of its sources, if they were."""
        return {key: value for key, value in self.notes.items() if key == SPELLING_NOTE}

    def for_file(self) -> EntryVersion:
        """Returns the version with its sites as they were written. It is not for comparisons."""
        meta = (self.entry.meta or {}) | self.spelling
        return EntryVersion(as_written(replace(self.entry, meta=meta)))

    def body(self) -> View:
        """Returns the JSON to write, which is the document with the notes."""
        meta = self.document.get("Meta", {}) | self.notes
        return self.document | ({"Meta": meta} if meta else {})

    @property
    def lacks_secrets(self) -> bool:
        """True if a secret key is hidden."""
        return HIDDEN in _encode(self.document)

    def is_like(self, other: EntryVersion) -> bool:
        """Returns True if the contents are equal. A hidden key equals any other."""
        if self.digest != other.digest:
            return False
        is_hidden = self.lacks_secrets or other.lacks_secrets
        return is_hidden or _encode(self.document) == _encode(other.document)

    def with_secrets_of(self, stored: EntryVersion | None) -> EntryVersion:
        """Returns a copy with the stored keys in place of the hidden ones. Raises `CommandError`."""
        if not self.lacks_secrets:
            return self
        with error_prefix(f"The {self.title} is incomplete"):
            return EntryVersion.of(_restore(self.document, stored.document if stored else None))


type Versions = dict[EntryKey, EntryVersion]


def _hash(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:_DIGEST_CHARS]


def _encode(document: View) -> str:
    """Documents are compared as JSON, because in Python True equals 1. The order of sources has no effect."""
    if document["Kind"] == kinds.SERVICE_INTENTIONS:
        sources = (json.dumps(source, sort_keys=True) for source in document.get("Sources", ()))
        document = document | {"Sources": sorted(sources)}
    return json.dumps(document, sort_keys=True)


def _sparse(value: Any, view: Any) -> Any:
    """Returns the JSON of a value without the fields that would be the same if they were omitted."""
    if isinstance(value, Struct) and isinstance(view, dict):
        kept = {}
        for declared in declared_fields(type(value)):
            if declared.encode_name in view and not _is_implied(value, declared):
                item = _sparse(getattr(value, declared.name), view[declared.encode_name])
                if item != {} or not isinstance(declared.default, Struct):
                    kept[declared.encode_name] = item
        return kept
    if isinstance(value, list) and isinstance(view, list):
        return list(map(_sparse, value, view, strict=False))
    if isinstance(value, dict) and isinstance(view, dict):
        return {key: _sparse(value.get(key), item) for key, item in view.items()}
    return view


def _is_implied(row: Struct, declared: Field) -> bool:
    value = getattr(row, declared.name)
    if isinstance(row, kinds.SourceIntention) and declared.name in ("precedence", "type"):
        usual_type = source_type("", row.datacenter or "", is_scoped=bool(scope_of(row)))
        return value in (row.precedence, usual_type)
    return declared.name in RAFT_INDEXES or value in (declared.default, None, UNSET, "", [], {})


def _redact(value: Any, name: str = "") -> Any:
    """Hides the keys in all strings, since raw Envoy configuration may hold a key, too."""
    if isinstance(value, dict):
        return {key: _redact(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [_redact(item, name) for item in value]
    if not isinstance(value, str):
        return value
    if name == "JWKS" and LocalJWKS(value).has_secret_key():
        return HIDDEN
    if name == "PrivateKey" and _PRIVATE_KEY.search(value):  # Servers hide the whole field, too.
        return HIDDEN
    return _PRIVATE_KEY.sub(HIDDEN, value)


def _hidden_values(value: Any, redacted: Any) -> Iterator[str]:
    if isinstance(value, dict):
        yield from _hidden_values(list(value.values()), list(redacted.values()))
    elif isinstance(value, list):
        for pair in zip(value, redacted, strict=True):
            yield from _hidden_values(*pair)
    elif isinstance(value, str) and value != redacted:
        yield value


def _restore(value: Any, stored: Any, name: str = "") -> Any:
    if isinstance(value, dict):
        known = stored if isinstance(stored, dict) else {}
        return {key: _restore(item, known.get(key), key) for key, item in value.items()}
    if isinstance(value, list):
        items = dict(enumerate(stored if isinstance(stored, list) else ()))
        return [_restore(item, items.get(at), name) for at, item in enumerate(value)]
    if not (isinstance(value, str) and HIDDEN in value):
        return value
    if _redact(stored, name) != value or HIDDEN in stored:
        raise CommandError(
            f"{name} has {HIDDEN} in place of a key, and the primary shows no key that fits. Put the"
            " key into the file: `config export -private-keys` includes it"
        )
    return stored
