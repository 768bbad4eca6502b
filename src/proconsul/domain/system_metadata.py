"""The typed records of proconsul's own subsystems, such as invitations, and Consul's system metadata.

That table maps strings to strings (`structs.SystemMetadataEntry`). It is local to a datacenter, and no API
shows it. Consul has had it since 1.9 and restores keys that it does not know. Records are rows of it, except
for the portable ones (`state.records`).
"""

from dataclasses import dataclass

import msgspec

from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.errors import DomainError

KEY_PREFIX = "proconsul/"
PORTABLE_PREFIX = "proconsul:"
SERVER_TOKEN = "server-management-token"
"""The key of the secret with which Consul's servers call each other. It allows everything."""
ONLY_LISTED_KEYS = f"{KEY_PREFIX}only-listed-keys"
"""The key of a row that keeps out the builds that would ignore the membership record."""
UPSERT = "upsert"
DELETE = "delete"


class SystemMetadataEntry(GoStruct, frozen=True, gc=False):
    """One row. As a command, it applies only at this `modify_index`, and an empty value deletes."""

    key: str = ""
    value: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class SystemMetadataRequest(GoStruct, frozen=True, gc=False):
    """Consul's command, which writes or deletes a row unconditionally."""

    datacenter: str = ""
    op: str = ""
    entry: SystemMetadataEntry | None = None


@dataclass(frozen=True)
class Record[T]:
    """A kind of record, stored as JSON. Several records of one kind differ by their IDs."""

    name: str
    type: type[T]
    is_portable: bool = False
    """True for a record that is also needed beside servers of Consul, even of 1.8."""

    def key(self, record_id: str = "") -> str:
        """Returns the key of the row."""
        if self.is_portable:
            return PORTABLE_PREFIX + self.name + (record_id and f":{record_id}")
        return f"{KEY_PREFIX}{self.name}:{record_id}"

    def encode(self, value: T | None) -> str:
        """Returns the value of the row, which is empty for None."""
        return "" if value is None else msgspec.json.encode(value).decode()

    def decode(self, value: str) -> T:
        """Returns the record in the value of a row. Raises `DomainError` if it has another shape."""
        try:
            return msgspec.json.decode(value, type=self.type)
        except msgspec.DecodeError as error:
            raise DomainError(f"the record {self.name} cannot be read: {error}") from error
