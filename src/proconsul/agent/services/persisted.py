"""What was registered over HTTP, in files of the data directory that outlive a restart.

The files have Consul's format (`persistService`, `persistCheck`, `persistCheckState` in agent/agent.go), so
either program can continue with the other's data directory. They contain tokens, and only the agent's user
can read them.

`services/defaults` has each proxy's central defaults, so that they apply right after a restart.
"""

import hashlib
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from proconsul.agent.services.stored import (
    REMOTE,
    StoredCheck,
    StoredDefaults,
    StoredReport,
    StoredService,
    check_file,
    service_file,
)
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.domain.log.guard import Guard
from proconsul.runtime import atomic_file, portable, regular_file
from proconsul.runtime.workers import WorkerPool
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

FILE_BYTES_MAX = 4 << 20


class NotKeptError(ProconsulError):
    """A registration that would not outlive a restart, and was therefore not made."""

    def __init__(self, error: OSError) -> None:
        super().__init__(
            f"nothing was changed, since it cannot be written to {error.filename}: "
            f"{error.strerror}; free some space there and try again"
        )


class Registration:
    """The files of one registration: either all of them take effect, or none does."""

    def __init__(self, services: Path | None, checks: Path | None) -> None:
        self._services = services
        self._checks = checks
        self._paths: dict[Path, None] = {}
        """An ordered set of the files that were begun."""

    def service(self, service: NodeService, token: str) -> None:
        """Add a service that was registered over HTTP."""
        self._write(self._services, service.id, service_file(service, token))

    def check(
        self, check: HealthCheck, how: CheckType | None, token: str, source: str = REMOTE
    ) -> None:
        """Add a check that was registered over HTTP, or a maintenance mode."""
        self._write(self._checks, check.check_id, check_file(check, how, token, source))

    def _write(self, directory: Path | None, key: str, value: Any) -> None:
        if directory is not None:
            path = _path(directory, key)
            data = msgspec.json.encode(value)
            # A gateway repeats its registration at each start, also on a full disk.
            with suppress(OSError):
                if path not in self._paths and regular_file.read(path, FILE_BYTES_MAX) == data:
                    return
            self._paths[path] = None
            _write_beside(path, data, sync=True)

    def keep(self, fill: Callable[[Registration], None]) -> None:
        """Writes the files that `fill` adds and moves them into place. Blocks. Raises `NotKeptError`."""
        try:
            fill(self)
            for path in self._paths:
                os.replace(_beside(path), path)
        except OSError as error:
            for path in self._paths:
                with suppress(OSError):
                    os.unlink(_beside(path))
            raise NotKeptError(error) from error
        try:
            for directory in dict.fromkeys(path.parent for path in self._paths):
                atomic_file.sync_directory(directory)
        except OSError as error:
            # The files are in place, so the registration must take effect in this process too.
            log.error("a power cut may undo a registration: %s", error)


class Persisted:
    """The files of one agent; without a data directory nothing is kept.

    A thread encodes, writes and removes them, in the order of the calls. The event loop reads only the
    files of an earlier process.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self._services = data_dir / "services" if data_dir else None
        self._defaults = self._services / "defaults" if self._services else None
        self._checks = data_dir / "checks" if data_dir else None
        self._reports = self._checks / "state" if self._checks else None
        self._earlier_reports = _names_in(self._reports)
        """The file names of an earlier process's reports, so that a new check need not read the disk."""
        self._disk = WorkerPool("registrations")
        self._unwritten: dict[str, list[StoredReport]] = {}
        """The newest unwritten report of each check, alone in a list.

        The job that will write the report has the same list. If it finds another one here, the check was
        removed meanwhile."""
        self._unwritten_lock = threading.Lock()
        self._not_removed: OSError | None = None
        """Why a file could not be removed since the last call of `flushed`."""
        self._unsynced: set[Path] = set()
        """The directories with removals that are not yet durable. Only the thread changes it."""

    async def keep(self, fill: Callable[[Registration], None]) -> None:
        """Writes the files that `fill` adds. `fill` runs on the thread, so it must not read the local state.

        The caller registers only if this succeeds. Raises `NotKeptError`, and then the old files stay.
        """
        if self._services is not None:
            await self._disk.run(Registration(self._services, self._checks).keep, fill)

    async def flushed(self) -> None:
        """Waits until all reports are written and all forgotten files are removed. Raises `OSError`.

        The removal of a service or a check is then durable.
        """
        await self._disk.drain()
        if self._unsynced:
            await self._disk.run(self._sync_removals)
        error, self._not_removed = self._not_removed, None
        if error is not None:
            raise error

    def _sync_removals(self) -> None:
        for directory in list(self._unsynced):
            try:
                atomic_file.sync_directory(directory)
            except OSError as error:
                log.error("a power cut may undo the removal of a registration: %s", error)
                self._not_removed = error
            self._unsynced.remove(directory)

    def save_report(self, report: StoredReport) -> None:
        """Keep the last report of a TTL check. It is not synced, since the next one soon replaces it."""
        if self._reports is None:
            return
        with self._unwritten_lock:
            newest = self._unwritten.setdefault(report.check_id, [])
            is_waiting = bool(newest)
            newest[:] = [report]
        if not is_waiting:
            self._disk.post(partial(self._write_report, self._reports, report.check_id, newest))

    def _write_report(self, directory: Path, check_id: str, newest: list[StoredReport]) -> None:
        with self._unwritten_lock:
            if self._unwritten.get(check_id) is not newest:  # the check was forgotten meanwhile
                return
            (report,) = self._unwritten.pop(check_id)
        path = _path(directory, check_id)
        try:
            _write_beside(path, msgspec.json.encode(report), sync=False)
            os.replace(_beside(path), path)
        except (OSError, UnicodeError) as error:
            log.error("cannot keep the state of a check: check=%s error=%s", check_id, error)

    def save_defaults(self, defaults: StoredDefaults) -> None:
        """Keep the central defaults of a proxy. They are not synced, since the servers have them."""

        def write(directory: Path) -> None:
            path = _path(directory, defaults.service_id)
            try:
                _write_beside(path, msgspec.json.encode(defaults), sync=False)
                os.replace(_beside(path), path)
            except (OSError, UnicodeError) as error:
                log.error("cannot keep the defaults of proxy %s: %s", defaults.service_id, error)

        if self._defaults is not None:
            self._disk.post(partial(write, self._defaults))

    def defaults(self) -> Iterator[StoredDefaults]:
        """Yields the central defaults from before a restart. Unreadable files are logged and left."""
        return _read_all(self._defaults, StoredDefaults, "the defaults of a proxy")

    def forget_defaults(self, service_id: str) -> None:
        """Remove the central defaults of a proxy."""
        self._remove(self._defaults, service_id)

    def forget_service(self, service_id: str) -> None:
        """Remove the file of a service. Its checks have files of their own."""
        self._remove(self._services, service_id)

    def forget_check(self, check_id: str) -> None:
        """Remove the definition of a check, but not its last report."""
        self._remove(self._checks, check_id)

    def forget_report(self, check_id: str) -> None:
        """Remove the last report of a check."""
        with self._unwritten_lock:
            self._unwritten.pop(check_id, None)
        self._earlier_reports.difference_update(_names(check_id))
        self._remove(self._reports, check_id)

    def _remove(self, directory: Path | None, key: str) -> None:
        def unlink(parent: Path) -> None:
            try:
                for name in _names(key):
                    with suppress(FileNotFoundError):
                        (parent / name).unlink()
                        if parent in (self._services, self._checks):
                            self._unsynced.add(parent)
            except OSError as error:
                log.error("cannot remove the file of a registration: %s", error)
                self._not_removed = error

        if directory is not None:
            self._disk.post(partial(unlink, directory))

    def services(self) -> Iterator[StoredService]:
        """All of them; files that cannot be read are logged and left."""
        return _read_all(self._services, StoredService, "service")

    def has_service(self, service_id: str) -> bool:
        """Returns True if the service has a file, even an unreadable one."""
        return self._services is not None and _path(self._services, service_id).exists()

    def checks(self) -> Iterator[StoredCheck]:
        """All of them; files that cannot be read are logged and left."""
        return _read_all(self._checks, StoredCheck, "check")

    def report(self, check_id: str) -> StoredReport | None:
        """The last report before a restart; None if there is none or it cannot be read."""
        if self._reports is None or self._earlier_reports.isdisjoint(_names(check_id)):
            return None
        try:
            return _read(_path(self._reports, check_id), StoredReport)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("cannot restore a check's state: check=%s error=%s", check_id, error)
            return None


def delete_service(data_dir: Path, service_id: str) -> None:
    """Deletes a service with a single check from the files of a stopped agent. Raises `OSError`."""
    keys = {
        "services": service_id,
        "services/defaults": service_id,
        "checks": f"service:{service_id}",
    }
    for folder, key in keys.items():
        for name in _names(key):
            (data_dir / folder / name).unlink(missing_ok=True)


def stored_token(data_dir: Path, service_id: str) -> str:
    """Returns the token with which a service was registered over HTTP, or ""."""
    try:
        text = regular_file.read_text(_path(data_dir / "services", service_id))
        return msgspec.json.decode(text, type=StoredService).token
    except OSError, ValueError, msgspec.MsgspecError:
        return ""


def _names(key: str) -> tuple[str, str]:
    """Returns the file name that all versions of Consul read, and the one that they write since 1.11."""
    data = key.encode("utf-8", "surrogateescape")
    return hashlib.md5(data, usedforsecurity=False).hexdigest(), hashlib.sha256(data).hexdigest()


def _path(directory: Path, key: str) -> Path:
    old, new = _names(key)
    return directory / (new if os.path.exists(f"{directory}/{new}") else old)


def _beside(path: Path) -> str:
    return f"{path}.tmp"


def _write_beside(path: Path, data: bytes, *, sync: bool) -> None:
    temporary = _beside(path)
    try:
        atomic_file.make_directory(path.parent, 0o777)
        with os.fdopen(
            os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb"
        ) as file:
            file.write(data)
            file.flush()
            if sync:
                portable.sync_file(file.fileno())
    except OSError as error:
        error.filename = error.filename or temporary  # writes do not say where they failed
        raise


def _names_in(directory: Path | None) -> set[str]:
    try:
        return {path.name for path in directory.iterdir()} if directory else set()
    except OSError:
        return set()


def _read[T: msgspec.Struct](path: Path, type_: type[T]) -> T:
    with path.open("rb") as file:
        return msgspec.json.decode(file.read(FILE_BYTES_MAX), type=type_)


def _read_all[T: msgspec.Struct](directory: Path | None, type_: type[T], what: str) -> Iterator[T]:
    if directory is None or not directory.is_dir():
        return
    for path in sorted(directory.iterdir()):
        if path.name.endswith("tmp") or not path.is_file():
            continue
        try:
            stored = _read(path, type_)
        except (msgspec.MsgspecError, OSError) as error:
            log.error("cannot restore %s from %s, repair or delete the file: %s", what, path, error)
            continue
        Guard(getattr(stored, "guard", None) or ()).check(str(path))
        yield stored
