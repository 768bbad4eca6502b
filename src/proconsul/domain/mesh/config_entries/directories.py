"""What the servers remember of each directory that `config apply` has applied (see `gitops`).

A record has the role of Terraform's state file. The command computes and compares its digests, and the
servers merely store them. Records are portable, so Consul keeps them without reading them.
"""

import re
from typing import Annotated

from msgspec import field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.system_metadata import Record

DIRECTORY_ID = re.compile(r"[\w.-]{1,64}", re.ASCII)
DIRECTORIES_MAX = 1000
"""At this number, the records without a claim make way for new ones."""
EXPORTS_MAX = 32
"""A record remembers this many exports that the directory has applied."""
DELETIONS_MAX = 4096
"""A record remembers this many entries that the directory no longer has, and which checkout dropped them."""
SUPERSEDED_MAX = 4096
"""A record remembers this many earlier versions, of all its entries together."""
BRANCHES_MAX = 8
"""A checkout names this many branches of git."""
CLAIM_CHARS_MAX = 512
"""The limit for each field of a claim, except for the name."""
RECORD_BYTES_MAX = 4 << 20
"""A secondary stores a record with one command. A usual claim takes about 120 bytes."""


class EntryClaim(GoStruct, frozen=True, omit_defaults=True):
    """An entry belongs to a directory, which last applied it with the contents that `digest` stands for."""

    kind: str = ""
    name: str = ""
    digest: str = ""
    origin: str = ""
    """The repository and path of the directory that first had the entry. A copy of it has another one."""
    datacenter: str = ""
    """Where it was applied, but only for the kinds that each datacenter has for itself."""
    has_generated: bool = False
    """True if the directory has taken over what one of our commands had written into the entry."""


class ChangedEntry(GoStruct, frozen=True, omit_defaults=True):
    """An entry that a checkout has written, adopted or deleted."""

    kind: str = ""
    name: str = ""
    is_uncommitted: bool = False
    """True if the change was only in the working tree, so that the commit does not have it."""
    committed_digest: str = ""
    """For such a change, the digest of the version in the commit, or "" if that lacks the entry."""


class Checkout(GoStruct, frozen=True, omit_defaults=True):
    """The state of a directory at one `config apply`. `gitops.outdated` compares later ones with it."""

    revision: str = ""
    """A random value. A directory outside of git lists those whose changes it has."""
    commit: str = ""
    """The ID of git's HEAD, or "" outside of git."""
    time: Int64 = 0
    """The Unix time of the commit in seconds, or outside of git that of the command."""
    folder: str = ""
    """A digest of the directory's path in its repository."""
    worktree: str = ""
    """A digest of the machine's name and the directory's path."""
    entries: list[ChangedEntry] = field(default_factory=list)
    """The entries that no later checkout has changed."""
    branches: list[str] = field(default_factory=list)
    """Digests of the remote's branches that had the commit. A clone without history relies on them."""


class DirectoryRecord(GoStruct, frozen=True, omit_defaults=True):
    """The claims of one directory. No two records have a claim for the same entry."""

    id: str = ""
    revision: str = ""
    """A random value that each `config apply` of this directory replaces, unless it changes nothing."""
    claims: tuple[EntryClaim, ...] = ()
    taken_over: tuple[EntryClaim, ...] = ()
    """The claims that it has lost to others since its last `config apply`. It may still have their files."""
    exports: tuple[str, ...] = ()
    """The IDs of the exports whose claims have entered the record, the newest last."""
    checkouts: Annotated[tuple[Checkout, ...], Capability.CHECKOUTS] = ()
    """The origins of the last change of each entry, the newest last."""
    is_filtered: bool = False
    """Only in a response: True if the token may not read the entries of further claims."""
    superseded: Annotated[tuple[EntryClaim, ...], Capability.SUPERSEDED_VERSIONS] = ()
    """The versions that a later `config apply` has replaced, the newest last. They have only a kind, a name
    and a digest. An empty digest means that the directory was applied without the entry."""


DIRECTORIES = Record("directory", DirectoryRecord, is_portable=True)


class DirectoryRecords(GoStruct, frozen=True):
    """The records of all directories."""

    datacenter: str = ""
    directories: tuple[DirectoryRecord, ...] = ()
    stores_checkouts: bool = False
    """Always true. It stays in the API, because clients of the baseline send a checkout only if it is set."""
