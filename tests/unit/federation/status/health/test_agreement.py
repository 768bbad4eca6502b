"""Which differences between the beliefs of two servers are faults."""

from copy import replace
from typing import Any

import pytest

from proconsul.federation.status.health.agreement import differences
from proconsul.federation.status.reports import Beliefs, TrustedKeys

OLD = TrustedKeys("old", ("old",))
BOTH = TrustedKeys("old", ("old", "new"))
NEW = TrustedKeys("new", ("new", "old"))
OURS = Beliefs("dc1", "s1", "dc1", cluster_id="c", roots={"agents": OLD}, gossip_keys=OLD)


@pytest.mark.parametrize(
    ("changes", "causes"),
    [
        ({"roots": {"agents": BOTH}, "gossip_keys": BOTH}, []),
        ({"roots": {"agents": NEW}}, ["roots-differ"]),
        ({"gossip_keys": NEW}, ["gossip-key"]),
        ({"revocations": "more"}, ["revocations-differ"]),
        ({"primary": "dc3", "epoch": 1}, ["primary-differs"]),
        ({"primary": "dc2"}, ["two-primaries"]),
        ({"primary": "dc2", "cluster_id": "of an independent datacenter"}, []),
    ],
)
def test_only_differences_that_do_harm_are_reported(
    changes: dict[str, Any], causes: list[str]
) -> None:
    theirs = replace(OURS, datacenter="dc2", node="t1", **changes)
    assert [found.cause.id for found in differences(OURS, theirs)] == causes
