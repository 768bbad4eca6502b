"""The mesh's roots in the membership record: the primary's for a recovery, and each branch's.

See docs/design/certificates.md.
"""

from msgspec import Struct

BRANCH_ROOTS_MAX = 8
"""The most root certificates that one branch may publish for its mesh."""
BRANCH_ROOT_CHARS_MAX = 4096


class MeshRoot(Struct, frozen=True, order=True):
    """The public part of a `CARoot` that is the same in all datacenters."""

    id: str
    certificate: str
    cluster_id: str
    rotated_out_ns: int = 0
    """0 for the active root."""


class MeshTrust(Struct, frozen=True, order=True):
    """The roots that the primary last trusted. Of two rows, the greater one counts."""

    version: int = 0
    """The Unix time in seconds, but the primary raises it with each change even if its clock goes back."""
    cluster_id: str = ""
    active_id: str = ""
    roots: tuple[MeshRoot, ...] = ()


class BranchRoots(Struct, frozen=True, order=True):
    """The certificates (PEM) under which a branch signs. It refutes a wrong row with a later one."""

    datacenter: str
    incarnation: int = 0
    version: int = 0
    certificates: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        return self.datacenter

    def merged(self, other: BranchRoots) -> BranchRoots:
        """Returns the later row."""
        return max(self, other)
