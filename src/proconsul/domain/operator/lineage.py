"""Says which cluster a Raft log belongs to, and which of its generations (docs/design/consensus.md).

Terms and indexes identify an entry only within one lineage, because a recovery uses them again.

`snapshot restore` keeps the lineage, and uses a new index. A rebuild that finds the cluster ID in no copy of
the membership record stays without one, and the managed CA identifies it. Servers with the same `peers.json`
derive their new history from the former one and that list. If a recovery cannot learn of the previous one,
their clocks decide. If the later one loses, it has to be repeated.
"""

from proconsul.domain.base import GoStruct

TERMS_PER_GENERATION = 100_000
"""A generation begins at the next multiple of this term. Servers without lineages then prefer its log."""


class Lineage(GoStruct, frozen=True):
    """The cluster and the generation of a log. Logs of older builds have the default values."""

    cluster: str = ""
    """A random ID. It is empty until a leader has found that all servers can keep one."""
    generation: int = 0
    """0 until the first recovery. Then its time in Unix milliseconds, but above every known generation."""
    history: str = ""
    """The ID of that recovery. Servers that recover together share it, and agree on one generation."""
    first_term: int = 0
    """All leaders of this generation have later terms."""

    def successor(self, history: str, term: int, unix_ms: int) -> Lineage:
        """Returns the lineage after a recovery at `unix_ms`, from a state that had reached `term`."""
        passed = max(term, self.first_term) // TERMS_PER_GENERATION
        generation = max(unix_ms, self.generation + 1)
        return Lineage(self.cluster, generation, history, (passed + 1) * TERMS_PER_GENERATION)

    def is_unrelated(self, other: Lineage) -> bool:
        """Returns True if both name a cluster, and not the same."""
        return bool(self.cluster and other.cluster) and self.cluster != other.cluster

    def matches(self, other: Lineage) -> bool:
        """Returns True if logs of the two may be compared and replicated."""
        return self.matches_tag(other.to_tag())

    def supersedes(self, other: Lineage) -> bool:
        """Returns True if this is a later generation of a cluster that may be the same."""
        if self.is_unrelated(other):
            return False
        return (self.generation, self.history) > (other.generation, other.history)

    def describe(self) -> str:
        """Returns the cluster and the generation for operators."""
        return f"cluster {self.cluster or '(no ID)'}, generation {self.generation}"

    def to_tag(self) -> bytes:
        """Returns the part that `matches` compares, for Raft's requests. It is never empty."""
        return f"{self.cluster}/{self.generation}/{self.history}".encode()

    def matches_tag(self, tag: bytes) -> bool:
        """Does the same as `matches`, for the result of another lineage's `to_tag`."""
        cluster, _, recovery = tag.decode("utf-8", "replace").partition("/")
        is_same = recovery == f"{self.generation}/{self.history}"
        return is_same and not self.is_unrelated(Lineage(cluster))
