"""Bodies that several areas of the API share."""

from msgspec import field

from proconsul.domain.base import GoStruct


class EmptyObject(GoStruct, frozen=True):
    """The JSON `{}`."""


class WrittenID(GoStruct, frozen=True):
    """The ID of the object that was written."""

    id: str


class ResultMeta(GoStruct, frozen=True):
    """The fields with which some responses repeat the X-Consul headers."""

    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    consistency_level: str = ""
    results_filtered_by_acls: bool = field(default=False, name="ResultsFilteredByACLs")
