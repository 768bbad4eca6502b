"""Notices what is installed on this machine but not yet in use, and says so in gossip.

It restarts nothing. `machines list` shows the tag.

See docs/design/diagnosis.md.
"""

import asyncio
import os
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import proconsul
from proconsul.app.auto_reload import file_versions
from proconsul.config.load import load_config
from proconsul.config.reload import reloadable
from proconsul.domain.federation.machines import NEW_ENVOY, NEW_RELEASE, NEW_SETTINGS, RESTART_TAG
from proconsul.gossip.pool import GossipPool
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ProconsulError
lazy from proconsul.mesh.envoy_process.bootstrap import find_envoy, reported_version

LOOK_S = 60.0
_PACKAGE = Path(proconsul.__file__)

type Version = tuple[int, ...]


class RestartNeeds:
    """Compares what runs with what is installed.

    `started` is the configuration at the start. `envoys()` returns the versions of the running Envoys.
    """

    def __init__(self, started: AgentConfig, envoys: Callable[[], Collection[Version]]) -> None:
        self._started = started
        self._envoys = envoys
        self._release = installed_release(_PACKAGE)
        self._files: object = None
        self._has_new_settings = False

    async def publish(self, lan: GossipPool) -> None:
        """Keeps the tag current until it is cancelled. Raises `SerfError`."""
        while True:
            await asyncio.sleep(LOOK_S)
            reasons = ",".join(await asyncio.to_thread(self._reasons, self._envoys()))
            if reasons != lan.local().tags.get(RESTART_TAG, ""):
                await lan.update_tags({RESTART_TAG: reasons})

    def _reasons(self, envoys: Collection[Version]) -> list[str]:
        if (files := file_versions(self._started)) != self._files:
            self._files = files
            with suppress(ProconsulError):  # A restart would fail, and `status` says why.
                self._has_new_settings = False
                changes = reloadable(self._started, load_config(self._started.argv).config)
                self._has_new_settings = bool(changes.needs_restart)
        applies = {
            NEW_RELEASE: installed_release(_PACKAGE) != self._release,
            NEW_SETTINGS: self._has_new_settings,
            NEW_ENVOY: bool(envoys) and min(envoys) < _installed_envoy(),
        }
        return [reason for reason, is_true in applies.items() if is_true]


def installed_release(module: Path) -> object:
    """Returns a value that changes with the installation of the package whose `__init__.py` this is.

    The system's packages switch a link beside the running release, and pip replaces the files.
    """
    try:
        about = module.stat()
    except OSError:
        return None
    return os.path.realpath(module.parents[2] / "current"), about.st_ino, about.st_mtime_ns


def _installed_envoy() -> Version:
    """Returns the version that `connect envoy` would start, or () if there is none."""
    try:
        binary = find_envoy()
        return _version_of(binary, Path(binary).stat().st_ctime_ns)
    except ProconsulError, OSError:
        return ()


@lru_cache(maxsize=1)
def _version_of(binary: str, _changed_ns: int) -> Version:
    return tuple(int(number) for number in reported_version(binary).split(".") if number)
