"""Keeps a server from returning with very old data (`server_rejoin_age_max`).

Such a server may have been replaced, and would spread members and addresses that now belong to others. The
timestamp is in Raft's directory, so it is deleted with the log. Consul's `server_metadata.json` is ignored.

With the managed CA, listed keys and generations keep a replaced server out, so only an explicit
setting counts.
"""

import asyncio
import logging
import time
from pathlib import Path

from proconsul.cluster import membership_file
from proconsul.runtime import atomic_file
from proconsul.runtime.wall_clock import until_clock_jumps
from proconsul.server.lifecycle.takeover import pending_digest, raft_directory
from proconsul.util.errors import ConfigError
from proconsul.util.goduration import format_duration

log = logging.getLogger("proconsul.agent")

RECORD_S = 3600.0
_FILE = "last-seen"


def refuse_stale_data(data_dir: Path, age_s_max: float, datacenter: str) -> None:
    """Raises `ConfigError` for old data. It blocks.

    The exceptions are a recovery, a migration from Consul, and a datacenter that is often offline.
    """
    path = raft_directory(data_dir) / _FILE
    if time.time() - _read(path) > age_s_max and not (
        path.with_name("peers.json").exists()
        or pending_digest(data_dir)
        or datacenter in membership_file.read(data_dir).roles.often_offline
    ):
        raise ConfigError(
            "refusing to rejoin cluster because server has been offline for more than the configured"
            f" server_rejoin_age_max ({format_duration(age_s_max)}). If it still belongs to this cluster,"
            f" delete {path} and start it again"
        )


async def record_forever(data_dir: Path) -> None:
    """Notes that this server runs: every hour, and when its clock is corrected.

    The time never goes back, or a server that stops while its clock is behind could not start afterwards.
    """
    path = raft_directory(data_dir) / _FILE
    while True:
        try:
            await asyncio.to_thread(_advance, path)
        except OSError as error:
            log.warning("cannot write %s: %s", path, error)
        async with until_clock_jumps():
            await asyncio.sleep(RECORD_S)


def _read(path: Path) -> float:
    """Returns the recorded Unix time, or the present one if there is none."""
    try:
        return int(path.read_bytes())
    except OSError, ValueError:
        return time.time()


def _advance(path: Path) -> None:
    atomic_file.write(path, str(int(max(time.time(), _read(path)))))
