"""The peering cases between proconsul and a current Consul, which is the acceptor and then the dialer.

Each case that runs in one direction only has the acceptor call. So both programs call, and are called.
"""

from collections.abc import Iterator

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.deployments import CURRENT, OURS
from tests.e2e.peered_clusters import PeeringSides, cluster_spec, peered_clusters
from tests.e2e.test_cases_of_peers import *  # noqa: F403 - the same tests, with another pair

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.fixture(
    scope="module", params=[(CURRENT, OURS), (OURS, CURRENT)], ids=["we dial", "we accept"]
)
def pair(worlds: Worlds, request: pytest.FixtureRequest) -> Iterator[PeeringSides]:  # type: ignore[no-redef]
    with peered_clusters(worlds, *map(cluster_spec, request.param)) as pair:
        yield pair
