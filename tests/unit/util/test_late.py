"""A late reference is bound once, before its first use."""

import pytest

from proconsul.util.late import Late


def test_an_early_use_and_a_second_binding_are_named() -> None:
    late = Late[list[int]]("gossip")
    with pytest.raises(RuntimeError, match="gossip was used before"):
        late.get()
    late.bind([])
    with pytest.raises(RuntimeError, match="gossip was bound twice"):
        late.bind([1])
    assert late.get() == []
