"""The messages by which a site says which rows it has, and gets those that have changed.

Rows are grouped in hash trees, each with a prefix: that of a `shared-keys` entry, or that of a `RowKind`. A
digest or a row hash has `HASH_BYTES` bytes. Lists of them travel as one byte field.
"""

from enum import StrEnum

from msgspec import Raw

from proconsul.domain.base import NIL, GoStruct
from proconsul.domain.kv.sharing import SharedPrefix, SharedRow
from proconsul.domain.options import QueryMeta, QueryOptions

HASH_BYTES = 16


class RowKind(StrEnum):
    """A kind of rows that the primary owns. Reports use the same names."""

    ENTRIES = "config-entries"
    INTENTIONS = "intentions"
    DIRECTORIES = "directories"
    POLICIES = "acl-policies"
    ROLES = "acl-roles"
    TOKENS = "acl-tokens"
    LIVE_TOKENS = "live-tokens"
    """Only the accessor and the creation time of each token. These rows let a deletion overtake others."""

    @property
    def prefix(self) -> str:
        """The beginning of the keys of this kind."""
        return f"{self}/"


class KnownRows(GoStruct, frozen=True, gc=False):
    """What a site has of one tree, in a form from which the primary computes the missing rows.

    Without buckets, the site has exactly the tree with the digest `base`. During a longer transfer, `base` is
    the primary's digest, and the site lists its own rows in some of the buckets that still differ.
    """

    prefix: str = ""
    base: str = ""
    raw_buckets: Raw = NIL
    """The numbers of buckets, one in each byte."""
    raw_hashes: Raw = NIL
    """The hashes of its rows in these buckets."""
    stored: str = ""
    """The digest of the rows that it has committed, or "" if it does not know of any."""
    was_original: bool = False
    """True if it has the keys because it was their primary."""


class ChangesRequest(QueryOptions, frozen=True, gc=False):
    """With a `min_query_index`, it blocks while the response would have the same `tag`."""

    datacenter: str = ""
    site: str = ""
    """The calling datacenter."""
    tag: str = ""
    known: list[KnownRows] | None = None
    target: str = ""
    """The tag of the previous response, if the site wants the rest of that state rather than a later one."""


class UnitChangesRequest(ChangesRequest, frozen=True, gc=False):
    """The request of `Replication.Changes`. Without `known`, it only asks whether it would be served."""

    kinds: list[str] | None = None
    """The values of `RowKind` that the site copies. All belong to one unit."""
    capabilities: str = ""
    """The tag of the capabilities that all servers of the site have."""
    is_incomplete: bool = False
    """True if the site could not store some row of the state that it reports as stored."""


class TreeChanges(GoStruct, frozen=True, gc=False):
    """What a site lacks of one tree."""

    share: SharedPrefix = SharedPrefix()
    """The prefix and the digest of the tree. For keys, it is the whole record of a complete copy. It has
    only the prefix if `is_suspended`."""
    is_suspended: bool = False
    overwrites: bool = False
    rows: list[SharedRow] | None = None
    raw_surplus: Raw = NIL
    """The hashes of the caller's rows that the primary does not have."""
    raw_digests: Raw = NIL
    """The digests of all buckets, if these changes are not complete."""


class ChangesResponse(QueryMeta, frozen=True, gc=False):
    """All trees that the caller gets, at one moment. `shares` is empty if the request had this `tag`."""

    tag: str = ""
    shares: list[TreeChanges] | None = None
    refusal: str = ""
    """Why the site has to use lists instead, if it has to."""
