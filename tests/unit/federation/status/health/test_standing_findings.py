"""What status says about the histories and disks of a datacenter's servers."""

from types import SimpleNamespace

import pytest

from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import INTACT, StandingReport, Waiting
from proconsul.federation.status.health.standing import faults

OURS = Lineage("ours", 7, "recovered")


def findings(other: StandingReport, waiting: Waiting | None = None) -> list[Finding]:
    own = StandingReport(name="s1", lineage=OURS, last_index=9, waiting=waiting)
    return list(faults("dc1", own, SimpleNamespace(disk=INTACT, lineage=OURS, others=[other])))


@pytest.mark.parametrize(
    ("lineage", "index", "causes"),
    [
        (Lineage("theirs"), 5, ["other-cluster"]),
        (Lineage("ours"), 5, ["other-generation"]),
        (OURS, 5, []),
        (Lineage(), 0, []),
        (None, 5, []),
    ],
)
def test_only_a_log_of_another_history_is_reported(
    lineage: Lineage | None, index: int, causes: list[str]
) -> None:
    found = findings(StandingReport(name="s2", lineage=lineage, last_index=index))
    assert [row.cause.id for row in found] == causes
    assert all("s2 has cluster" in row.reason for row in found)


@pytest.mark.parametrize("leader", ["", "s2:8300"])
def test_giving_up_is_offered_only_without_a_leader(leader: str) -> None:
    other = StandingReport(name="s2", address="s2:8300", leader=leader)
    (found,) = findings(other, Waiting(("s3",), "s2"))
    assert ("raft recover" in found.advice) == (not leader)
