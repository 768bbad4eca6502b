"""Generated exchanges through a tunnel and through a relay equal direct ones.

See docs/design/calls.md, docs/design/tunnels.md.
"""

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.exchanges.cases import SHORT, covering_array
from tests.e2e.exchanges.comparison import SERVICES, compare, prepare
from tests.e2e.exchanges.topology import TUNNEL, running_topology

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]

PATHS = (TUNNEL, "relay")


def test_exchanges_through_a_relay_equal_direct_ones(worlds: Worlds) -> None:
    cases = covering_array({**SHORT, "path": PATHS}, 1)
    with running_topology(worlds, SERVICES, PATHS) as topology:
        prepare(topology)
        differences = compare(topology, cases, timeout_s=300, concurrency=12)
    assert not differences, "\n".join((f"{len(differences)} of {len(cases)} differ:", *differences))
