"""The config entry `shared-keys`: a prefix of the primary's keys, and who gets copies.

Consul does not have this kind. The keys and the state of the copies are in `domain.kv.sharing`.

See docs/design/replication.md.
"""

from collections.abc import Iterable, Iterator
from typing import Self, override

from msgspec import structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.kv.sharing import SharedPrefix
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.match_checks import name_problems
from proconsul.domain.mesh.config_entries.members import is_chosen, member_problems, normal_names

SHARED_KEYS = "shared-keys"
_PREFIX_LENGTH_MAX = 512


class SharedKeysConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`shared-keys`. The prefixes of two entries never overlap."""

    KIND = SHARED_KEYS
    NEEDS = Capability.SHARED_KEYS

    prefix: str = ""
    datacenters: list[str] | None = None
    all_branches: bool = False
    overwrite_local_keys: bool = False

    def includes(self, datacenter: str, *, is_branch: bool) -> bool:
        """Returns True if this datacenter gets the keys, unless it is the primary."""
        return is_chosen(
            datacenter, self.datacenters, all_branches=self.all_branches, is_branch=is_branch
        )

    def reaches(self, datacenter: str, record: SharedPrefix, *, is_branch: bool) -> bool:
        """Returns True if a datacenter gets the keys, whose record the primary has.

        It gets them if the entry includes it. A former primary that has had the originals also gets them,
        unless it has become a branch since. Otherwise it would go on accepting writes that reach nobody.
        """
        is_former_primary = not is_branch and datacenter in (record.former_primaries or ())
        return is_former_primary or self.includes(datacenter, is_branch=is_branch)

    def omitted(self, full_members: Iterable[str]) -> list[str] | None:
        """Returns those of these datacenters that the entry does not include, sorted, or None."""
        names = {name for name in full_members if not self.includes(name, is_branch=False)}
        return sorted(names) or None

    @override
    def named_datacenters(self) -> Iterable[str]:
        return self.datacenters or ()

    @override
    def normalize(self) -> Self:
        return structs.replace(super().normalize(), datacenters=normal_names(self.datacenters))

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        yield from super().problems()
        prefix = self.prefix
        if not prefix or prefix.startswith("/"):
            yield 'Prefix must not be empty or begin with "/": name a folder of keys, such as "prices/"'
        if len(prefix) > _PREFIX_LENGTH_MAX or not prefix.isprintable():
            yield f"Prefix must have at most {_PREFIX_LENGTH_MAX} printable characters"
        if not (self.datacenters or self.all_branches):
            yield 'no datacenter would get the keys: set Datacenters to names or ["*"], or set AllBranches'
        yield from member_problems(self.datacenters)

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.operator_read()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        # A request to delete has no prefix. The stored entry is checked as well.
        may_write_keys = not self.prefix or authorizer.key_write_prefix(self.prefix)
        return authorizer.operator_write() and may_write_keys
