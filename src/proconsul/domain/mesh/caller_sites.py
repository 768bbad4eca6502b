"""Selects the intentions that apply to the callers from one datacenter (docs/design/branches.md).

A branch has its own CA, so its thief can pose as any service of that branch. An ordinary intention such as
"`web` may call `db`" must therefore not admit a branch's `web` anywhere else. Outside its own datacenter, a
branch's service is allowed only by an intention whose source names that branch, or all branches:

    the intention's source names     a full member's caller    a branch's caller     a branch's caller
                                                               in that branch        elsewhere
    no datacenter                    applies                   applies               only a plain denial
    all branches                     does not apply            applies               applies
    the caller's datacenter          applies                   applies               applies
    another datacenter               does not apply            does not apply        does not apply

A plain denial has the action `deny`, and no HTTP permissions. If no intention decides, the default policy
does, except that a branch's caller elsewhere is always denied. Intentions for cluster peers or other
partitions never apply here.

Consul has nothing like this, so `intentions.entries` has views for readers that lack the field.
"""

from collections.abc import Container, Iterable

from msgspec import Struct

from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import ALL_BRANCHES


class CallerSite(Struct, frozen=True):
    """The datacenter of a caller. The default is a full member that no intention names."""

    datacenter: str = ""
    is_branch: bool = False
    is_confined: bool = False
    """True if it is a branch, and the call goes to another datacenter."""

    @classmethod
    def of(cls, datacenter: str, destination: str, branches: Container[str]) -> CallerSite:
        """Describes the callers in `datacenter` for a call to the datacenter `destination`.

        Pass `ALL_BRANCHES` as the `datacenter` for a branch that no intention names.
        """
        is_branch = datacenter in branches or datacenter == ALL_BRANCHES
        return cls(datacenter, is_branch, is_branch and datacenter != destination)

    def select(self, intentions: Iterable[Intention]) -> list[Intention]:
        """Returns the intentions that apply to these callers, in the given order."""
        return [row for row in intentions if not row.is_foreign and self.is_matched_by(row)]

    def is_matched_by(self, intention: Intention) -> bool:
        """Returns True if the table of this module lets an intention apply to these callers."""
        if not intention.source_datacenter:
            return not self.is_confined or intention.denies_everything
        if intention.source_datacenter == ALL_BRANCHES:
            return self.is_branch
        return intention.source_datacenter == self.datacenter
