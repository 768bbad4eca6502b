"""The timeline of release 0.3.0 becomes episodes. `tests/golden/releases` has one that it really wrote."""

import json
from pathlib import Path

import pytest

from proconsul.cluster.identity import Identity
from proconsul.diagnostics.sites.history import timeline
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.diagnosis.history import Episode, SiteHistory
from proconsul.runtime import atomic_file

PRIMARY = Identity("s1", "id", "dc1", "dc1")
SECONDARY = Identity("s1", "id", "dc1", "hub")
FIELDS = "UnixS", "Datacenter", "Kind", "Subject", "State", "Detail"
EVENTS = [
    (100.5, "dc1", "start", "s1", "works"),
    (101, "dc1", "leader", "", "works", "s1"),
    (110, "dc1", "link", "shop", "fails"),
    (120, "dc1", "link", "shop", "works"),
    (130, "dc1", "link", "ship", "offline"),
    (140, "shop", "gateway", "gw/mesh-gateway", "fails"),
    (150, "dc1", "server", "s2", "fails"),
    (160, "dc1", "leader", "", "fails"),
    (155, "dc1", "server", "s2", "removed"),  # The clock has stepped back.
    (900, "dc1", "start", "s1", "works"),
    (901, "dc1", "leader", "", "works", "s3"),
]
type Row = tuple[str, str, int, int, bool]


def write_timeline(data: Path) -> bytes:
    changes = [dict(zip(FIELDS, row, strict=False)) for row in EVENTS]
    content = json.dumps({"Changes": changes, "LastSeen": {"shop": 901.5}})
    atomic_file.write(data / "history/events.json", content)
    return content.encode()


async def episodes(data: Path) -> dict[str, list[Row]]:
    """Returns the cause, subject, beginning and end of each episode, and whether the end is unknown."""
    store = HistoryStore(data)
    await store.load()
    return {
        name: [(e.cause, e.node or e.name, e.began_s, e.until_s, e.is_open) for e in site.episodes]
        for name, site in store.settled.items()
    }


async def test_the_primary_converts_the_events_of_all_sites_and_keeps_the_file(
    tmp_path: Path,
) -> None:
    original = write_timeline(tmp_path)
    for _ in range(2):
        timeline.convert(tmp_path, PRIMARY)
    assert await episodes(tmp_path) == {
        "dc1": [
            ("leader", "s1", 101, 160, False),
            ("server-down", "s2", 150, 160, False),
            ("no-leader", "s1", 160, 160, True),
            ("leader", "s3", 901, 901, True),
        ],
        "ship": [("offline", "", 130, 160, True)],
        "shop": [("no-contact", "shop", 110, 120, False), ("unhealthy", "gw", 140, 160, True)],
    }
    (kept,) = tmp_path.glob("history/events.json.*")
    assert kept.read_bytes() == original
    assert json.loads((tmp_path / "history/events.json").read_bytes())["LastSeen"] == {
        "shop": 901.5
    }


async def test_a_secondary_gets_only_a_history_of_itself(tmp_path: Path) -> None:
    write_timeline(tmp_path)
    timeline.convert(tmp_path, SECONDARY)
    found = await episodes(tmp_path)
    assert list(found) == ["dc1"]
    assert [row for row in found["dc1"] if row[0] == "no-contact"] == [
        ("no-contact", "shop", 110, 120, False),
        ("no-contact", "ship", 130, 160, True),
    ]


async def test_the_history_from_before_a_downgrade_stays_and_no_time_becomes_observed(
    tmp_path: Path,
) -> None:
    earlier = Episode("site-silent", Severity.CRITICAL, began_s=20, until_s=30, is_open=False)
    store = HistoryStore(tmp_path)
    store.add(SiteHistory("shop", ((10, 20),), (earlier,)))
    await store.save()
    write_timeline(tmp_path)
    timeline.convert(tmp_path, PRIMARY)
    await store.load()
    assert [row.began_s for row in store.read("shop").episodes] == [20, 110, 140]
    assert store.read("shop").observed == ((10, 20),)


async def test_a_conversion_that_fails_leaves_the_file_for_the_next_start(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    original = write_timeline(tmp_path)
    (tmp_path / "history/sites").touch()
    timeline.convert(tmp_path, PRIMARY)
    assert "failed to convert" in caplog.text
    assert (tmp_path / "history/events.json").read_bytes() == original
    (tmp_path / "history/sites").unlink()
    timeline.convert(tmp_path, PRIMARY)
    assert (await episodes(tmp_path)).keys() == {"dc1", "ship", "shop"}
