"""A datacenter's progress in waiting for the mesh certificates of ended machines to expire."""

from msgspec import Struct

from proconsul.domain.mesh.ca.config import parse_lenient
from proconsul.domain.mesh.ca.types import CAConfiguration
from proconsul.domain.system_metadata import Record

ROUND_S_MIN = 72 * 3600


class PruningRound(Struct, frozen=True):
    """The progress of one datacenter. A restore only sets it back."""

    marked: bytes = b""
    """The concatenated marks of the machines that had ended when the round began."""
    remaining_s: int = 0
    leaves_s: int = ROUND_S_MIN
    """No leaf is valid for longer. It falls only as time passes, even if `LeafCertTTL` was lowered."""

    def longest_leaf_s(self, config: CAConfiguration | None, elapsed_s: int = 0) -> int:
        """Returns for how many seconds a leaf can be valid, `elapsed_s` after this was stored."""
        ttl_s = parse_lenient(config.config).leaf_ttl_ns // 10**9 if config else 0
        return max(ROUND_S_MIN, ttl_s, self.leaves_s - elapsed_s)


PRUNING_ROUND = Record("pruning-round", PruningRound)
