from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.simulation.federation import Federation, simulate


@pytest.fixture
def federation() -> Iterator[Federation]:
    """A simulated federation without machines. A failed test shows its last warnings."""
    with simulate() as simulated:
        yield simulated
        print(simulated.journal.summary())
        assert not simulated.journal.crashes, simulated.journal.crashes[0]
