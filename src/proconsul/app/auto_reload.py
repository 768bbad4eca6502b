"""Reads the configuration again when its files or certificates change (`auto_reload_config`)."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

from proconsul.config.load import configuration_paths
from proconsul.config.sources import BYPRODUCTS
from proconsul.settings.agent import AgentConfig

log = logging.getLogger("proconsul.agent")

LOOK_S = 2.0

type _Seen = dict[Path, tuple[int, int, int]]


def file_versions(config: AgentConfig) -> _Seen:
    """Time, size and inode of all files that a reload reads. A new version of a file changes one of them."""
    tls = (config.tls, config.tls_https, config.tls_grpc)
    paths = [
        *configuration_paths(config.argv),
        *(path for of in tls for path in (of.ca_file, of.ca_path, of.cert_file, of.key_file)),
    ]
    found: _Seen = {}
    for given in {Path(path) for path in paths if path}:
        try:
            for path in given.iterdir() if given.is_dir() else [given]:
                if path != given and path.name.startswith(
                    BYPRODUCTS
                ):  # Emacs's link leads nowhere.
                    continue
                about = path.stat()
                found[path] = about.st_mtime_ns, about.st_size, about.st_ino
        except OSError:  # about to be replaced: the next look shows what became of it
            continue
    return found


async def reload_when_changed(
    config: Callable[[], AgentConfig], reload: Callable[[], Awaitable[None]]
) -> None:
    """Watch for ever. Reload when the files have changed and stay the same for one interval."""
    known = last = await asyncio.to_thread(file_versions, config())
    while True:
        await asyncio.sleep(LOOK_S)
        now = await asyncio.to_thread(file_versions, config())
        if now != known and now == last:
            changed = sorted(
                str(path) for path in now.keys() | known if now.get(path) != known.get(path)
            )
            log.info("configuration files changed: %s", ", ".join(changed))
            known = now
            await reload()
        last = now
