"""The operator's choice about access in a restore, and the report of a restore. Consul has neither."""

from proconsul.domain.base import GoStruct
from proconsul.util.goquote import go_quote

# The values of the flag and the parameter `access`.
KEEP = "keep"
RESTORE = "restore"

# What a restore of everything does to a row.
ADDED = "added"
CHANGED = "changed"
REMOVED = "removed"


class RestoreDifference(GoStruct, frozen=True, gc=False):
    """An ACL object, an intention or a config entry in which a snapshot differs from the present state."""

    kind: str = ""
    name: str = ""
    """For a token, it is the accessor ID."""
    change: str = ""
    """`added` if only the snapshot has it, `removed` if only the present state has it, or `changed`."""
    details: str = ""
    gives_access: bool = False
    """False only if restoring it certainly allows nothing that is forbidden now."""

    def describe(self) -> str:
        """Returns one line, in which the users' text is quoted."""
        texts = map(go_quote, filter(None, (self.name[:256], self.details[:256])))
        return " ".join((self.change, self.kind, *texts))


class RestoreReport(GoStruct, frozen=True):
    """The result of a restore or of its dry run."""

    compared: bool = False
    """False if the snapshot is of another cluster, or if the leader runs Consul."""
    differences: tuple[RestoreDifference, ...] = ()
    """Those that give access come first. With the choice `keep`, none of them is restored."""
    lost_features: tuple[str, ...] = ()
    """With `force`: each feature without effect, with an entry that uses it."""

    @property
    def returning(self) -> list[RestoreDifference]:
        """The differences that give back access."""
        return [row for row in self.differences if row.gives_access]
