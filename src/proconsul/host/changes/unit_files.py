"""Observes our systemd units, and plans their installation and removal."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import override

from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.actions import (
    Announce,
    DeleteEmptyDirectory,
    DeleteFile,
    RenameFile,
    WriteFile,
)
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.util.command_errors import CommandError


@dataclass(frozen=True)
class StopUnit(HostAction):
    unit: str

    @override
    def describe(self) -> str:
        return f"Stop the unit {self.unit} if it runs"

    @override
    def apply(self, executor: Executor) -> None:
        units.stop(self.unit)


@dataclass(frozen=True)
class DisableUnit(HostAction):
    unit: str

    @override
    def describe(self) -> str:
        return f"Stop and disable the unit {self.unit}"

    @override
    def apply(self, executor: Executor) -> None:
        units.disable(self.unit)


@dataclass(frozen=True)
class StartUnits(HostAction):
    names: tuple[str, ...]

    @override
    def describe(self) -> str:
        return f"Enable and start {', '.join(self.names)}"

    @override
    def apply(self, executor: Executor) -> None:
        units.start(*self.names)


@dataclass(frozen=True, slots=True)
class UnitFiles:
    """The files of some units, as they were observed. The methods that plan are pure."""

    program: str
    """The path of this command, which the units run."""
    has_directory: bool = True
    runs_systemd: bool = True
    contents: Mapping[Path, str] = field(default_factory=dict)
    """Our units and drop-ins, and the units of a package. Missing files are left out."""
    links: frozenset[Path] = frozenset()
    """The units that are masked or linked."""

    @classmethod
    def observe(cls, names: Iterable[str]) -> UnitFiles:
        """Reads the files of these units. Raises `OSError`."""
        paths: set[Path] = set()
        links: set[Path] = set()
        for unit in (*names, texts.FIREWALL_UNIT):
            own = _own_file(unit)
            (links if own.is_symlink() else paths).add(own)
            paths |= {host.PACKAGED_UNIT_DIRECTORY / own.name, units.drop_in(unit)}
        return cls(
            program=host.program(),
            has_directory=host.UNIT_DIRECTORY.is_dir(),
            runs_systemd=host.runs_systemd(),
            contents={path: host.read(path) for path in paths if path.exists()},
            links=frozenset(links),
        )

    def drop_in(self, unit: str) -> str | None:
        """Returns the content of our drop-in, or None if the unit has none."""
        return self.contents.get(units.drop_in(unit))

    def plan_install(self, drop_ins: Mapping[str, str]) -> list[HostAction]:
        """Plans to install units, given as their drop-ins by name. One whose drop-in changes is stopped.

        Raises `CommandError` for a masked unit.
        """
        if not self.has_directory:
            return []
        plan: list[HostAction] = []
        # The other units start this one, which needs no drop-in. An operator may have masked it.
        if (watcher := _own_file(texts.FIREWALL_UNIT)) not in self.links:
            plan += self._plan_unit_file(watcher)
        for unit, text in drop_ins.items():
            plan += self._plan_unit_file(_own_file(unit))
            if self.drop_in(unit) != text:
                plan += [StopUnit(unit), WriteFile(units.drop_in(unit), text)]
        return list(dict.fromkeys(plan))  # All sidecars share one unit file.

    def _plan_unit_file(self, own: Path) -> list[HostAction]:
        name = own.stem
        if own in self.links:
            raise CommandError(
                f"The unit {name} is masked or linked: remove {own}, and repeat the command"
            )
        text = texts.units(self.program)[name]
        is_packaged = self.contents.get(host.PACKAGED_UNIT_DIRECTORY / own.name) == text
        if self.contents.get(own) == text:
            # Our copy would hide the changes of later packages.
            return [DeleteFile(own)] if is_packaged else []
        plan: list[HostAction] = []
        if own in self.contents:
            saved = own.with_suffix(".service.previous")
            advice = f"If you had edited it, see {saved}, and use `systemctl edit`"
            plan += [RenameFile(own, saved), Announce(f"Replaced the unit {name}. {advice}")]
        return plan if is_packaged else [*plan, WriteFile(own, text)]

    def plan_removal(self, unit: str) -> list[HostAction]:
        """Plans to disable a unit that has our drop-in, and to delete that. An operator's drop-ins stay."""
        if self.drop_in(unit) is None:
            return []
        path = units.drop_in(unit)
        plan: list[HostAction] = [DisableUnit(unit)] if self.runs_systemd else []
        return [*plan, DeleteFile(path), DeleteEmptyDirectory(path.parent)]

    def plan_disabling(self, names: Iterable[str]) -> list[HostAction]:
        """Plans to stop and disable those units that are installed, with or without our drop-in."""

        def is_installed(own: Path) -> bool:
            return own in self.contents or host.PACKAGED_UNIT_DIRECTORY / own.name in self.contents

        installed = (unit for unit in names if is_installed(_own_file(unit)))
        return [DisableUnit(unit) for unit in installed if self.runs_systemd]

    def plan_deletion(self, names: Sequence[str]) -> list[HostAction]:
        """Plans to delete our files of disabled units. An edited unit is renamed, and other drop-ins stay."""
        plan: list[HostAction] = []
        for path in filter(self.contents.__contains__, map(units.drop_in, names)):
            plan += [DeleteFile(path), DeleteEmptyDirectory(path.parent)]
        for own in filter(self.contents.__contains__, dict.fromkeys(map(_own_file, names))):
            is_ours = self.contents[own] == texts.units(self.program)[own.stem]
            saved = own.with_suffix(".service.previous")
            plan.append(DeleteFile(own) if is_ours else RenameFile(own, saved))
        return plan


def _own_file(unit: str) -> Path:
    """Returns the path of the unit, or of its template."""
    name, at, _ = unit.partition("@")
    return host.UNIT_DIRECTORY / f"{name}{at}.service"
