"""When `OverwriteLocalKeys` lets the primary's keys replace those of a site (ADR 86)."""

from __future__ import annotations

import pytest

from proconsul.domain.federation.sync import TreeChanges
from proconsul.domain.kv.sharing import SharedPrefix
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys import originals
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


@pytest.mark.parametrize(
    ("is_suspended", "site", "overwrites"),
    [(False, "dc2", True), (True, "dc2", False), (False, "former", False)],
)
def test_neither_a_suspended_prefix_nor_a_former_primary_is_overwritten(
    is_suspended: bool, site: str, overwrites: bool
) -> None:
    entry = SharedKeysConfigEntry(prefix="app/", overwrite_local_keys=True)
    share = originals._Share(entry, SharedPrefix("app/", former_primaries=["former"]), 0.0)
    share.problem = originals._too_large(entry) if is_suspended else None
    assert originals._offered(share, site).header.overwrites == overwrites
