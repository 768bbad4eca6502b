"""What all kinds of config entries have in common (`agent/structs/config_entry.go`).

Each kind is a subclass of `ConfigEntry` in a module of its own, and `kinds` has the table of them.
`state.config_graph` checks whether entries fit together.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated, Self

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.raw_envoy import RawSetting
from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.errors import DomainError
from proconsul.domain.fields import Tag, declared_fields
from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote as quote

WILDCARD = "*"
DEFAULT_NAMESPACE = "default"
UPSERT = "upsert"
UPSERT_CAS = "upsert-cas"
UPSERT_WITH_STATUS_CAS = "upsert-with-status-cas"
DELETE = "delete"
DELETE_CAS = "delete-cas"

META_PAIRS_MAX = 64
META_KEY_LENGTH_MAX = 128
META_VALUE_LENGTH_MAX = 512
META_ERROR_CHARS_MAX = 4096
"""Further problems of metadata are not reported, because quoting many long keys takes long."""
_CHECKED_PAIRS_MAX = 1024


class ConfigEntryError(ProconsulError):
    """The value is not a config entry. The message is Consul's."""


class InvalidEntryError(DomainError):
    """The entry must not be written."""


class AnyConfigEntry(GoStruct, frozen=True, gc=False):
    """The common field of all entries, including kinds that only later versions know."""

    name: str = ""


class _LastFields(GoStruct, frozen=True, gc=False, kw_only=True):
    """Because these fields are keyword-only, they follow those of each kind, as in Consul's JSON."""

    meta: dict[str, str] | None = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ConfigEntry(_LastFields, frozen=True, gc=False):
    """The interface of all kinds. By default, an entry belongs to the service that it is named after.

    Fields are in Go's order. A field is `| None` if it is a pointer, a map or a slice in Go.
    """

    KIND = ""
    """The kind of this class. The field `kind` is reliable only after `normalize`."""
    NEEDS = Capability.OWN_KINDS
    """Servers without this capability cannot decode the kind, so it is kept away from them."""
    FIELD_TAGS = Tag.OMIT_EMPTY

    kind: Annotated[str, Tag.KEEP_EMPTY] = ""
    name: Annotated[str, Tag.KEEP_EMPTY] = ""

    def normalize(self) -> Self:
        """Returns the entry with its kind, its defaults, and the correct case of letters.

        Raises `ConfigEntryError` if its kind cannot have this name.
        """
        return structs.replace(self, kind=self.KIND)

    def validate(self) -> None:
        """Raises `InvalidEntryError` with the first problem of a normalised entry."""
        for problem in self.problems():
            raise InvalidEntryError(problem)

    def problems(self) -> Iterator[str]:
        """Yields Consul's error messages in Consul's order. Callers stop at the first one."""
        if problems := list(meta_problems(self.meta)):
            yield multierror(problems)

    def can_read(self, authorizer: Authorizer) -> bool:
        """Returns True if the token may read the entry."""
        return authorizer.service_read(self.name)

    def can_write(self, authorizer: Authorizer) -> bool:
        """Returns True if the token may write the entry. It must be able to read the related services."""
        others = self.related_services() - {self.name}
        return authorizer.service_write(self.name) and all(map(authorizer.service_read, others))

    def replacing(self, _stored: ConfigEntry | None, /) -> Self:
        """Returns what the leader proposes when a user writes this entry over the stored one, if any."""
        return self

    def remainder(self) -> Self | None:
        """Returns what the leader stores instead when a user deletes this entry. Most kinds leave nothing."""
        return None

    def with_status_of(self, _other: ConfigEntry | None, /) -> Self:
        """Returns the entry with the status of another version of it, or with none. Most kinds have none."""
        return self

    def raw_envoy_settings(self) -> Iterator[RawSetting]:
        """Yields the settings that only a token with `mesh:write` may add or change."""
        return iter(())

    def related_services(self) -> set[str]:
        """Returns the services whose discovery chains this entry leads to."""
        return set()

    def jwt_providers(self) -> set[str]:
        """Returns the names of the `jwt-provider` entries that this entry refers to."""
        return set()

    def named_datacenters(self) -> Iterable[str]:
        """Returns the values of the fields that name a datacenter. They may include "" and `*`."""
        return ()

    def linked_names(self) -> Iterator[tuple[str, str]]:
        """Yields (field, value) of the services, datacenters and paths from which Envoy's names are made."""
        return iter(())

    def repeated_names(self) -> Iterator[tuple[str, str]]:
        """Yields (field, value) of the strings that a response may repeat for each upstream or target."""
        yield "Name", self.name


def unset_if_empty[E: GoStruct](entry: E) -> E:
    """Unsets the later fields that have Go's zero value, so that they stay out of the log."""
    empty = {
        field.name: UNSET
        for field in declared_fields(type(entry))
        if field.is_later
        and field.default is UNSET
        # An empty struct stays if JSON shows the difference.
        and (
            not (value := getattr(entry, field.name)) or (field.to_json and value == type(value)())
        )
    }
    return structs.replace(entry, **empty)


def meta_problems(meta: dict[str, str] | None) -> Iterator[str]:
    """Yields what is wrong with the metadata of a config entry or an intention."""
    chars = 0
    for problem in _all_meta_problems(meta or {}):
        yield problem
        chars += len(problem)
        if chars > META_ERROR_CHARS_MAX:
            return


def _all_meta_problems(meta: dict[str, str]) -> Iterator[str]:
    if len(meta) > META_PAIRS_MAX:
        yield f"Meta exceeds maximum element count {META_PAIRS_MAX}"
    # Comparing overlong keys to their ends would be slow.
    pairs = islice(meta.items(), _CHECKED_PAIRS_MAX)
    for key, value in sorted(pairs, key=lambda pair: pair[0][: META_KEY_LENGTH_MAX + 1]):
        if len(key.encode("utf-8", "surrogateescape")) > META_KEY_LENGTH_MAX:
            yield f"Meta key {quote(key)} exceeds maximum length {META_KEY_LENGTH_MAX}"
        if len(value.encode("utf-8", "surrogateescape")) > META_VALUE_LENGTH_MAX:
            yield (
                f"Meta value for key {quote(key)} exceeds maximum length {META_VALUE_LENGTH_MAX}"
            )
