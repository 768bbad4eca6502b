"""Compares all generated exchanges through every path with direct ones, in about 15 minutes.

`PROCONSUL_EXCHANGES_SEED` chooses other cases that cover the same pairs.
"""

import os
from collections.abc import Iterator

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.exchanges.cases import LONG, SHORT, Exchange, covering_array
from tests.e2e.exchanges.comparison import SERVICES, compare, prepare
from tests.e2e.exchanges.ends import LONG_S
from tests.e2e.exchanges.topology import PATHS, Topology, running_topology

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

SEED = int(os.environ.get("PROCONSUL_EXCHANGES_SEED", "1"))
SLOW_DOWNLOADS = [
    Exchange(path, protocol, "GET", size="20 MB", reader="slow")
    for path in PATHS
    for protocol in ("HTTP/1.0", "HTTP/2", "HTTP/2 to HTTP/1")
]
"""A lost end needs more than two values together, so pairs may miss it."""
SHARED_CORE_S = 400
"""Both ends of all concurrent cases run in this process, which may get only a tenth of a core."""


@pytest.fixture(scope="module")
def topology(worlds: Worlds) -> Iterator[Topology]:
    with running_topology(worlds, SERVICES) as topology:
        prepare(topology)
        yield topology


def test_short_exchanges_equal_direct_ones(topology: Topology) -> None:
    cases = covering_array(SHORT, SEED)
    differences = compare(topology, cases, SHARED_CORE_S)
    assert not differences, "\n".join((f"{len(differences)} of {len(cases)} differ:", *differences))


def test_long_exchanges_equal_direct_ones(topology: Topology) -> None:
    cases = covering_array(LONG, SEED) + SLOW_DOWNLOADS
    differences = compare(topology, cases, 2 * LONG_S + 120, concurrency=len(cases))
    assert not differences, "\n".join((f"{len(differences)} of {len(cases)} differ:", *differences))
