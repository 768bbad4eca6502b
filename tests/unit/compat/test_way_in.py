"""The parts by which a hub reaches an old site for SSH outlast all other fallbacks (ADR 76)."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.previous_build import OLDEST_REACHABLE_VERSION
from tests.unit.compat.way_in import CALLS, current, frozen

GUIDE = Path(__file__).parents[3] / "docs/how-to/upgrading.md"


def test_all_names_that_the_oldest_reachable_release_needs_are_still_on_the_wire() -> None:
    found = dict(current())
    lost = [
        f"{part}: {name}"
        for part, names in frozen().items()
        for name in names
        if name not in found.get(part, ())
    ]
    assert not lost, (
        f"A site of {OLDEST_REACHABLE_VERSION} needs these, or somebody has to visit it"
    )


def test_the_guide_lists_exactly_the_calls_that_are_kept() -> None:
    section = GUIDE.read_text().partition("## A box with an old release")[2].partition("\n## ")[0]
    assert f"runs {OLDEST_REACHABLE_VERSION} or later" in section
    assert set(re.findall(r"`([A-Z]\w+\.[A-Z]\w+)`", section)) == set(CALLS)
    assert {f"{name} callers" for name in CALLS} <= frozen().keys()
