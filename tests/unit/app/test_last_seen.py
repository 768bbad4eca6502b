"""`server_rejoin_age_max`."""

import time
from pathlib import Path

import pytest

from proconsul.app.last_seen import record_forever, refuse_stale_data
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ConfigError
from tests.support.waiting import until


async def test_a_server_that_was_down_too_long_starts_only_for_a_recovery(tmp_path: Path) -> None:
    """Consul #17171."""
    record = tmp_path / "raft/last-seen"
    refuse_stale_data(tmp_path, 3600, "dc1")
    async with TaskScope("test") as scope:
        _ = scope.spawn("record", record_forever(tmp_path))
        await until(record.exists)
    refuse_stale_data(tmp_path, 3600, "dc1")
    record.write_text(str(int(record.read_text()) - 3601))
    with pytest.raises(ConfigError, match=r"server_rejoin_age_max \(1h0m0s\).*last-seen"):
        refuse_stale_data(tmp_path, 3600, "dc1")
    (tmp_path / "raft/peers.json").touch()
    refuse_stale_data(tmp_path, 3600, "dc1")


async def test_a_clock_that_is_behind_does_not_move_the_record_back(tmp_path: Path) -> None:
    record = tmp_path / "raft/last-seen"
    later = str(int(time.time()) + 200 * 86400)
    record.parent.mkdir()
    record.write_text(later)
    before = record.stat().st_ino
    async with TaskScope("test") as scope:
        _ = scope.spawn("record", record_forever(tmp_path))
        await until(lambda: record.stat().st_ino != before)
    assert record.read_text() == later
