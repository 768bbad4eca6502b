"""The config entry `datacenter-group`: one name for several datacenters, in reads and in intentions.

Consul does not have this kind. `federation.groups` serves the reads.

A group cannot have a name that DNS reserves, or that a datacenter or an open invitation has. If a datacenter
later joins under its name, that datacenter wins in lookups, and inherits no intention of the group. A group
cannot be deleted while an intention names it.
"""

import re
from collections.abc import Iterable, Iterator, Set
from typing import Self, override

from msgspec import structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.members import is_chosen, member_problems, normal_names
from proconsul.util.defaults import DNS_LOOKUP_KINDS, IS_A_GROUP

DATACENTER_GROUP = "datacenter-group"
NAMES_MAX = 1024
"""The limit for `Datacenters`, and for `BranchServices`."""
SERVICE_CHARS_MAX = 256
NAME_A_MEMBER = "name one of its members"
USE_FAILOVER = f"{NAME_A_MEMBER}, or let calls fail over with a service-failover entry"


def not_a_datacenter(name: str, remedy: str = NAME_A_MEMBER) -> NoPathToDatacenterError:
    """Returns the error for a request that groups do not serve. Callers treat it as an unknown datacenter."""
    return NoPathToDatacenterError(
        f"{name} {IS_A_GROUP}, which only lists nodes, services and their health: {remedy}"
    )


class DatacenterGroupConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`datacenter-group`. Its name is not that of a datacenter when it is written."""

    KIND = DATACENTER_GROUP
    NEEDS = Capability.DATACENTER_GROUPS

    datacenters: list[str] | None = None
    all_branches: bool = False
    branch_services: list[str] | None = None

    def includes(self, datacenter: str, *, is_branch: bool) -> bool:
        """Returns True if the datacenter is a member.

        A branch can register any name, so `*` does not include it. Otherwise each new shop could add
        addresses to every service of the group.
        """
        names = set(self.datacenters or ())
        if is_branch:
            names.discard(WILDCARD)
        return is_chosen(datacenter, names, all_branches=self.all_branches, is_branch=is_branch)

    def has_members_of(self, other: ConfigEntry | None) -> bool:
        """Returns True if `other` is a group that chooses the same datacenters. Both are normalised."""
        if not isinstance(other, DatacenterGroupConfigEntry):
            return False
        return (self.datacenters, self.all_branches) == (other.datacenters, other.all_branches)

    def for_branch(self, branch: str, branches: Set[str]) -> Self | None:
        """Returns a branch's copy, which does not say what the other `branches` contribute.

        Returns None if no member would remain.
        """
        names = set(self.datacenters or ()) - branches
        services = None
        if self.includes(branch, is_branch=True):
            names.add(branch)
            services = self.branch_services
        if not names:
            return None
        return structs.replace(
            self, datacenters=sorted(names), all_branches=False, branch_services=services, meta=None
        )

    @override
    def named_datacenters(self) -> Iterable[str]:
        return self.datacenters or ()

    @override
    def normalize(self) -> Self:
        return structs.replace(
            super().normalize(),
            datacenters=normal_names(self.datacenters),
            branch_services=normal_names(self.branch_services),
        )

    @override
    def problems(self) -> Iterator[str]:
        if not re.fullmatch(r"[a-z0-9_-]{1,63}", self.name):
            yield 'Name must look like that of a datacenter: up to 63 of a-z, 0-9, "-" and "_"'
        if self.name in DNS_LOOKUP_KINDS or self.name.startswith("_"):
            yield f"the name {self.name} would not resolve in DNS, which reserves it: choose another"
        yield from super().problems()
        services = self.branch_services or ()
        if not (self.datacenters or self.all_branches):
            yield 'the group would have no members: set Datacenters to names or ["*"], or set AllBranches'
        if max(len(self.datacenters or ()), len(services)) > NAMES_MAX:
            yield f"Datacenters and BranchServices may each have at most {NAMES_MAX} names"
        yield from member_problems(self.datacenters)
        if services and not (self.all_branches or set(self.datacenters or ()) - {WILDCARD}):
            yield 'BranchServices needs branches, and "*" includes none: name some, or set AllBranches'
        if any(not 0 < len(name) <= SERVICE_CHARS_MAX or WILDCARD in name for name in services):
            yield f'BranchServices must have whole names of up to {SERVICE_CHARS_MAX} characters, without "*"'

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.operator_read()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.operator_write()
