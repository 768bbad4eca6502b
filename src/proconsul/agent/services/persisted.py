"""What was registered over HTTP, in files of the data directory that outlive a restart.

The files have Consul's format (`persistService`, `persistCheck`, `persistCheckState` in agent/agent.go), so
either program can continue with the other's data directory. They contain tokens, and only the agent's user
can read them.
"""

from __future__ import annotations

import hashlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from proconsul.agent.services.disk import DiskTurns
from proconsul.agent.services.stored import (
    REMOTE,
    StoredCheck,
    StoredReport,
    StoredService,
    check_file,
    service_file,
)
from proconsul.domain.catalog import HealthCheck, NodeService
from proconsul.domain.definitions import CheckType
from proconsul.drivers.worker import Worker
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

FILE_BYTES_MAX = 4 << 20

T = TypeVar("T", bound=msgspec.Struct)


class NotKeptError(ProconsulError):
    """A registration that would not outlive a restart, and was therefore not made."""

    def __init__(self, error: OSError) -> None:
        super().__init__(
            f"nothing was changed, since it cannot be written to {error.filename}: "
            f"{error.strerror}; make room there and try again"
        )


class Registration:
    """The files of one registration: either all of them take effect, or none does."""

    def __init__(
        self, services: Path | None, checks: Path | None, ahead: dict[Path, bytes]
    ) -> None:
        self._services, self._checks, self._ahead = services, checks, ahead
        self.files: dict[Path, bytes] = {}
        """Contents by path."""
        self._discarded = False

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
            self.files[_path(directory, key)] = msgspec.json.encode(value)

    def write(self) -> None:
        """Write the files that were not written ahead. They take effect by `commit`."""
        for path, data in self.files.items():
            if self._ahead.pop(path, None) != data:
                _write_beside(path, data, sync=True)
        if self._discarded:  # on the event loop meanwhile, since the client has hung up
            self.discard()

    def commit(self) -> None:
        for path in self.files:
            _beside(path).replace(path)

    def discard(self) -> None:
        self._discarded = True
        for path in self.files:
            _beside(path).unlink(missing_ok=True)


class Persisted:
    """The files of one agent; without a data directory nothing is kept. Raises `OSError`.

    Within `written_ahead` and `removing` the event loop does not wait for the disk. These take turns:
    only one of them is under way at a time.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self._services = data_dir / "services" if data_dir else None
        self._checks = data_dir / "checks" if data_dir else None
        self._reports = self._checks / "state" if self._checks else None
        self._ahead: dict[Path, bytes] = {}
        """Contents that `written_ahead` has already written, beside the files that count."""
        self._gone: list[Path] | None = None
        """Files that are to be removed at the end of `removing`; None outside of it."""
        self._disk = Worker("registrations")
        self._turns = DiskTurns()

    @asynccontextmanager
    async def written_ahead(self, fill: Callable[[Registration], None]) -> AsyncIterator[None]:
        """Write the files that `fill` adds on another thread, before `registering` needs them.

        Raises `NotKeptError`.
        """
        async with self._turns.next():
            registration = Registration(self._services, self._checks, {})
            fill(registration)
            try:
                if registration.files:
                    try:
                        await self._disk.run(registration.write)
                    except OSError as error:
                        raise NotKeptError(error) from error
                self._ahead.update(registration.files)
                yield
            finally:
                registration.discard()
                self._ahead.clear()

    @contextmanager
    def registering(self) -> Iterator[Registration]:
        """Write the files of a registration. The caller registers only if this succeeds.

        Raises `NotKeptError`, and leaves what was kept before.
        """
        registration = Registration(self._services, self._checks, self._ahead)
        try:
            yield registration
            registration.write()
            registration.commit()
        except OSError as error:
            registration.discard()
            raise NotKeptError(error) from error

    @asynccontextmanager
    async def removing(self) -> AsyncIterator[None]:
        """Collect the files that are forgotten within this, and remove them at the end on another thread."""
        async with self._turns.next():
            gone: list[Path] = []
            self._gone = gone
            try:
                yield
            finally:
                self._gone = None
                if gone:  # the thread removes them even if this is cancelled
                    await self._disk.run(partial(_unlink_all, gone))  # noqa: ASYNC102

    def save_report(self, report: StoredReport) -> None:
        """Keep the last report of a TTL check. It is not synced, since the next one soon replaces it."""
        _write(self._reports, report.check_id, report, sync=False)

    def forget_service(self, service_id: str) -> None:
        """Remove the file of a service. Its checks have files of their own."""
        self._remove(self._services, service_id)

    def forget_check(self, check_id: str) -> None:
        """Remove the definition of a check, but not its last report."""
        self._remove(self._checks, check_id)

    def forget_report(self, check_id: str) -> None:
        """Remove the last report of a check."""
        self._remove(self._reports, check_id)

    def _remove(self, directory: Path | None, key: str) -> None:
        if directory is None:
            return
        if self._gone is None:
            _path(directory, key).unlink(missing_ok=True)
        else:
            self._gone.append(_path(directory, key))

    def services(self) -> Iterator[StoredService]:
        """All of them; files that cannot be read are logged and left."""
        return _read_all(self._services, StoredService, "service")

    def checks(self) -> Iterator[StoredCheck]:
        """All of them; files that cannot be read are logged and left."""
        return _read_all(self._checks, StoredCheck, "check")

    def report(self, check_id: str) -> StoredReport | None:
        """The last report of a TTL check; None if there is none or it cannot be read."""
        if self._reports is None:
            return None
        try:
            return _read(_path(self._reports, check_id), StoredReport)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("cannot restore a check's state: check=%s error=%s", check_id, error)
            return None


def _path(directory: Path, key: str) -> Path:
    name = hashlib.md5(key.encode("utf-8", "surrogateescape"), usedforsecurity=False)
    return directory / name.hexdigest()


def _write(directory: Path | None, key: str, value: Any, *, sync: bool = True) -> None:
    if directory is not None:
        path = _path(directory, key)
        _write_beside(path, msgspec.json.encode(value), sync=sync)
        _beside(path).replace(path)


def _beside(path: Path) -> Path:
    return path.with_suffix(".tmp")


def _write_beside(path: Path, data: bytes, *, sync: bool) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = _beside(path)
    try:
        with os.fdopen(
            os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb"
        ) as file:
            file.write(data)
            file.flush()
            if sync:
                os.fsync(file.fileno())
    except OSError as error:
        error.filename = error.filename or str(temporary)  # writes do not say where they failed
        raise


def _unlink_all(paths: Iterable[Path]) -> None:
    for path in paths:
        path.unlink(missing_ok=True)


def _read(path: Path, type_: type[T]) -> T:
    with path.open("rb") as file:
        return msgspec.json.decode(file.read(FILE_BYTES_MAX), type=type_)


def _read_all(directory: Path | None, type_: type[T], what: str) -> Iterator[T]:
    if directory is None or not directory.is_dir():
        return
    for path in sorted(directory.iterdir()):
        if path.name.endswith("tmp") or not path.is_file():
            continue
        try:
            stored = _read(path, type_)
        except (msgspec.MsgspecError, OSError) as error:
            log.error("cannot restore %s from %s, delete the file: %s", what, path, error)
            continue
        yield stored
