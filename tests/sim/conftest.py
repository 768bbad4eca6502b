"""What all simulations share."""

import gc
from collections.abc import Iterator

import pytest

ALLOCATIONS_PER_COLLECTION = 20_000


@pytest.fixture(scope="module", autouse=True)
def _rare_collections() -> Iterator[None]:
    """With the default of 700, collecting garbage takes 6% of a simulation's time."""
    before = gc.get_threshold()
    gc.set_threshold(ALLOCATIONS_PER_COLLECTION)
    yield
    gc.set_threshold(*before)
