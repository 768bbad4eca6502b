"""When `OverwriteLocalKeys` lets the primary's keys replace those of a site (ADR 86)."""

from __future__ import annotations

import pytest

from proconsul.domain.federation.sync import TreeChanges
from proconsul.domain.kv.sharing import SharedPrefix
from proconsul.federation.shared_keys.obstacles import KeyObstacles, may_overwrite


@pytest.mark.parametrize(
    ("overwrites", "has_diverged", "id_of_copy", "is_allowed"),
    [
        (False, False, "earlier", False),
        (True, False, "current", True),
        (True, True, "earlier", True),
        (True, True, "current", False),
    ],
)
def test_a_diverged_copy_is_overwritten_only_if_the_sharing_has_begun_anew(
    overwrites: bool, has_diverged: bool, id_of_copy: str, is_allowed: bool
) -> None:
    changes = TreeChanges(SharedPrefix("app/", "current"), overwrites=overwrites)
    obstacles = KeyObstacles({"app/a"} if has_diverged else set(), {"app/b"}, [])
    assert may_overwrite(changes, obstacles, [SharedPrefix("app/", id_of_copy)]) == is_allowed
