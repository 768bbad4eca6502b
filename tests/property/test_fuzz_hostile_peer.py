"""A hostile peer changes only its own catalog, stays within its limits, and learns only its exports.

    FUZZ_SECONDS   how long to run with random seeds; without it the seeds are fixed
    FUZZ_SEED      the first seed, to repeat a failure

It leaves out TLS, HTTP/2, the authentication of a stream, and elections. `tests/current` replays the
leader's commands on real Consul.
"""

from collections import Counter

import pytest

from tests.property.hostile_peer import SECONDS, run_history, seeds


@pytest.mark.timeout(120 + 2 * SECONDS)
def test_a_hostile_peer_breaks_no_invariant() -> None:
    counts = Counter[str]()
    for seed in seeds(12):
        run_history(seed, counts)
    print(dict(counts))
    assert all(counts[what] for what in ("NACKs", "NACKs for limits", "services sent"))
