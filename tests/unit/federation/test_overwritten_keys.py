"""When `OverwriteLocalKeys` lets the primary's keys replace those of a site (docs/design/replication.md)."""

from unittest import mock

import pytest

from proconsul.domain.federation.sync import KnownRows, TreeChanges
from proconsul.domain.kv.sharing import Provenance, SharedPrefix
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys import copies, originals
from proconsul.federation.shared_keys.obstacles import KeyObstacles, _free_parts, may_overwrite
from tests.support.endpoint_support import ServerInMemory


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


@pytest.mark.parametrize(
    ("site", "is_branch", "is_included"),
    [
        ("listed", False, True),
        ("former", False, True),
        ("former", True, False),
        ("other", False, False),
    ],
)
def test_a_former_primary_gets_the_keys_without_being_listed_unless_it_is_a_branch(
    site: str, is_branch: bool, is_included: bool
) -> None:
    entry = SharedKeysConfigEntry(prefix="app/", datacenters=["listed"])
    share = originals._Share(entry, SharedPrefix("app/", former_primaries=["former"]), 0.0)
    assert share.includes(site, is_branch=is_branch) == is_included
    assert not originals._offered(share, site).header.overwrites


@pytest.mark.parametrize(("keys", "parts"), [(set(), ["app/"]), ({"app/b/key"}, ["app/a/"])])
def test_only_the_outermost_parts_without_local_keys_are_free(
    keys: set[str], parts: list[str]
) -> None:
    assert (
        _free_parts(
            "app/", keys, [Provenance(name, local_index=1) for name in ("app/a/", "app/b/")]
        )
        == parts
    )


@pytest.mark.parametrize("stored", [{}, {"app/": SharedPrefix("app/")}])
def test_a_site_replicates_as_long_as_it_has_a_copy_even_without_an_entry(
    stored: dict[str, SharedPrefix],
) -> None:
    context = ServerInMemory("dc2")
    context.store.tables.shared_prefixes.update(stored)
    assert copies.Copies(context, mock.Mock())._is_needed() == bool(stored)


@pytest.mark.parametrize(
    ("known", "is_branch", "is_kept"),
    [
        ({"app/": KnownRows(was_original=True)}, False, True),
        ({"app/": KnownRows(was_original=True)}, True, False),
        ({"app/": KnownRows()}, False, False),
        ({}, False, False),
    ],
)
def test_only_a_full_member_that_had_the_originals_keeps_a_suspended_prefix(
    known: dict[str, KnownRows], is_branch: bool, is_kept: bool
) -> None:
    entry = SharedKeysConfigEntry(prefix="app/", datacenters=["listed"])
    share = originals._Share(entry, SharedPrefix("app/"), 0.0, problem=originals._too_large(entry))
    primary = mock.Mock(_shares={"app/": share})
    assert (
        bool(list(originals.Originals._shares_of(primary, "dc2", known, is_branch=is_branch)))
        == is_kept
    )


def test_a_diverged_copy_is_not_overwritten_under_a_prefix_that_replaces_a_promoted_one() -> None:
    changes = TreeChanges(SharedPrefix("app/", "new", replaces_promoted=True), overwrites=True)
    obstacles = KeyObstacles({"app/a/key"}, set(), [])
    assert not may_overwrite(changes, obstacles, [SharedPrefix("app/a/", "earlier")])
