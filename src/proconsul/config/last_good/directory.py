"""Loads a configuration directory in which the copy takes the place of the operator's own files."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import replace
from dataclasses import dataclass
from pathlib import Path

from proconsul.config.decode import Tree
from proconsul.config.errors import MissingAddressError
from proconsul.config.last_good.credentials import with_credentials_of, without_withdrawn
from proconsul.config.last_good.record import FileTexts, LastGood
from proconsul.config.load import Loaded, load_config
from proconsul.config.reload import with_reloaded
from proconsul.config.sources import (
    BYPRODUCTS,
    MAX_FILE_BYTES,
    ConfigSource,
    parse_text,
    read_paths,
)
from proconsul.runtime import regular_file, text_file
from proconsul.settings.snapshots import SnapshotSchedule
from proconsul.util.errors import ConfigError

_UNREADABLE = "\0"
"""It stands for the content of a file that cannot be read. No valid file has it."""
_SNAPSHOTS = "snapshot_agent"


@dataclass(frozen=True, slots=True)
class ConfigDirectory:
    """The only source of files in the flags `argv`. All methods block."""

    argv: Sequence[str]
    path: Path
    is_generated: Callable[[Path], bool]
    """Returns True for a file that one of our commands has written."""

    def own_files(self) -> FileTexts:
        """Returns the present content of the operator's own files."""
        names = (name for name in self._names() if not self.is_generated(self.path / name))
        return {name: _text_of(self.path / name) for name in names}

    def load_copy(self, record: LastGood) -> Loaded:
        """Returns the settings that were last in force, with today's generated files and credentials.

        Raises `ConfigError`, for example if a generated file is at fault.
        """
        try:
            return self._load_record(record, parses_present=True)
        except ConfigError:  # A new credential may be the mistake.
            return self._load_record(record, parses_present=False)

    def _load_record(self, record: LastGood, *, parses_present: bool) -> Loaded:
        started = self._load(record.started, parses_present=parses_present)
        if record.reloaded != record.started:
            with suppress(MissingAddressError):  # An address that was never in use may be gone.
                reloaded = self._load(record.reloaded, parses_present=parses_present)
                return Loaded(with_reloaded(started.config, reloaded.config), reloaded.warnings)
        return started

    def _load(self, copies: FileTexts, *, parses_present: bool) -> Loaded:
        present = self.own_files()
        generated = [name for name in self._names() if name not in present]
        sources = read_paths([str(self.path / name) for name in generated], "", [])
        lacks_snapshot_key = False
        for name in {*copies, *present}.difference(generated):
            copy = self._parse(name, copies.get(name, ""))
            text = present.get(name, "")
            if parses_present and (parsed := self._parse_if_valid(name, text)) is not None:
                tree = with_credentials_of(parsed, copy)
            else:
                tree = without_withdrawn(text, copy)
                if tree.get(_SNAPSHOTS) != copy.get(_SNAPSHOTS):
                    del tree[_SNAPSHOTS]
                    lacks_snapshot_key = True
            sources.append(ConfigSource(str(self.path / name), tree))
        sources.sort(key=lambda source: source.name)
        config, warnings = load_config(self.argv, files=sources, to_run_here=False)
        if lacks_snapshot_key:  # The default schedule would save them without encryption.
            config = replace(config, snapshot_agent=SnapshotSchedule())
            warnings.append("Scheduled snapshots are off, because one of their keys has changed")
        return Loaded(config, warnings)

    def _names(self) -> list[str]:
        """A directory that cannot be listed has no files, so no configuration can be loaded from it."""
        paths = (*self.path.glob("*.hcl"), *self.path.glob("*.json"))
        names = (path.name for path in paths if path.suffix and not os.path.isdir(path))
        return sorted(name for name in names if not name.startswith(BYPRODUCTS))

    def _parse(self, name: str, text: str) -> Tree:
        return parse_text(text, name.rpartition(".")[2], str(self.path / name)).tree

    def _parse_if_valid(self, name: str, text: str) -> Tree | None:
        try:
            return self._parse(name, text)
        except ConfigError:
            return None


def _text_of(path: Path) -> str:
    try:
        return text_file.decode(regular_file.read(path, MAX_FILE_BYTES), path, lossy=True)
    except OSError:
        return _UNREADABLE
