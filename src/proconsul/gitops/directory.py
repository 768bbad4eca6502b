"""The files of a directory of config entries. All functions raise `CommandError`."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkstemp
from urllib.parse import quote

import msgspec

from proconsul.config.errors import SettingError
from proconsul.config.sources import MAX_FILE_BYTES, parse_object
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.gitops.changes import ACME, ExportedVersion, Ownership, Versions
from proconsul.gitops.documents import EntryVersion
from proconsul.gitops.primary import is_derived
from proconsul.mesh.config_entries.transition import EntryKey
from proconsul.runtime import regular_file
from proconsul.util.command_errors import CommandError, file_errors
from proconsul.util.listing import some_names
from proconsul.wire import hcl

EXPORTED = ".exported"
"""The file in which `export` notes what it has read."""
_SUFFIXES = (".hcl", ".json")
_STEM_CHARS_MAX = 200


@dataclass
class EntryDirectory:
    """What a directory holds. `versions` and `paths` have the same keys."""

    root: Path
    ownership: Ownership
    versions: Versions = field(default_factory=dict)
    paths: dict[EntryKey, Path] = field(default_factory=dict)
    unread: list[Path] = field(default_factory=list)
    """The files in YAML, which their author may take for entries."""


def load(root: Path, owner: str, *, is_default_owner: bool) -> EntryDirectory:
    """Reads all files in HCL and JSON below `root`, except hidden ones. The error names every bad file."""
    names = reversed(Path(os.path.abspath(root)).parts) if is_default_owner else ()
    folders = tuple(_file_name(name) for name in names)
    directory = EntryDirectory(root, Ownership(owner, _read_exported(root / EXPORTED), folders))
    problems = []
    for path in _files(root, ()):
        if path.suffix.lower() in (".yaml", ".yml"):
            directory.unread.append(path)
        if path.suffix.lower() not in _SUFFIXES:
            continue
        try:
            version = _read_entry(path)
        except (SettingError, ConfigEntryError, WeakDecodeError) as error:
            problems.append(f"{path}: {error}")
            continue
        if is_derived(version.entry):
            problems.append(
                f"{path}: only servers write a {version.entry.KIND}, so remove the file"
            )
        elif other := directory.paths.get(version.key):
            problems.append(f"{path}: {other} also has the {version.title}, so remove one")
        directory.versions[version.key] = version
        directory.paths[version.key] = path
    if problems:
        raise CommandError("\n".join(["Nothing was changed, because of these files:", *problems]))
    return directory


def _files(folder: Path, above: tuple[Path, ...]) -> Iterator[Path]:
    """Follows links, and fails on what it cannot read: `-prune` deletes the entries that it misses."""
    with file_errors("Cannot read the directory", str(folder)):
        paths = sorted(path for path in folder.iterdir() if not path.name.startswith("."))
    above = (*above, folder.resolve())
    for path in paths:
        with file_errors("Cannot read the directory", str(path)):
            path.stat()
        if not path.is_dir():
            yield path
        elif path.resolve() not in above:
            yield from _files(path, above)


def _read_entry(path: Path) -> EntryVersion:
    with file_errors("Cannot read an entry", str(path)):
        text = regular_file.read(path, MAX_FILE_BYTES).decode("utf-8-sig", "surrogateescape")
    is_json = text.lstrip().startswith("{")
    raw = parse_object(text, "json" if is_json else "hcl", "it")
    if raw and not is_json:
        # HCL would join the blocks of several entries, and so give the last one the others' sources.
        keys = [
            item.keys[0].value.lower() for item in hcl.parse(text, chars_max=MAX_FILE_BYTES).items
        ]
        if keys.count("kind") > 1 or keys.count("name") > 1:
            raise ConfigEntryError("it has several entries: give each its own file")
    raw.pop("Status", None)  # from `config read`
    return EntryVersion.of(raw)


def _read_exported(path: Path) -> dict[EntryKey, ExportedVersion]:
    if not os.path.exists(path):
        return {}
    with file_errors("Cannot read the record of the export", str(path)):
        lines = regular_file.read(path).splitlines()
    try:
        rows = [msgspec.json.decode(line, type=tuple[str, str, str, int]) for line in lines]
    except msgspec.DecodeError:
        raise CommandError(
            f"{path} is damaged: restore it, or delete it and export again"
        ) from None
    return {(kind, name): ExportedVersion(digest, index) for kind, name, digest, index in rows}


@dataclass
class ExportResult:
    """The outcome of an export."""

    exported: Versions
    left_out: dict[str, list[str]]
    """The titles of the entries that were not exported, by their manager."""
    written: list[Path] = field(default_factory=list)
    removed: list[Path] = field(default_factory=list)


def export(
    directory: EntryDirectory, stored: Versions, *, takes_all: bool, with_keys: bool, forces: bool
) -> ExportResult:
    """Makes the directory equal to the primary. Files that say the same stay as they are."""
    result = _select(directory, stored, takes_all=takes_all)
    locked = [row.title for row in result.exported.values() if row.lacks_secrets]
    if with_keys and locked:
        raise CommandError(
            f'The token may not read the key of the {some_names(locked)}: use one with mesh = "write"'
        )
    files = directory.versions
    stale = [key for key in files if not (key in stored and files[key].is_like(stored[key]))]
    edited = [
        str(directory.paths[key])
        for key in stale
        if not directory.ownership.has_seen(files[key], stored.get(key))
        or (key in stored and files[key].digest == stored[key].digest)  # Only a secret differs.
    ]
    if edited and not forces:
        raise CommandError(
            f"These files differ from the primary, and may have changes that were never applied:"
            f" {some_names(edited)}\nCommit or apply them. Then -force replaces or removes them"
        )
    replaced = set(stale)
    for key, version in result.exported.items():
        if key not in files or key in stale or (with_keys and files[key].lacks_secrets):
            result.written.append(_write_entry(directory, version, with_keys=with_keys))
            replaced.add(key)
    for key in sorted(replaced & files.keys()):
        if (path := directory.paths[key]) not in result.written:
            with file_errors("Cannot remove an entry", str(path)):
                path.unlink()
            result.removed.append(path)
    rows = sorted(
        (*key, row.digest, row.entry.create_index) for key, row in result.exported.items()
    )
    _write(directory.root / EXPORTED, "".join(f"{json.dumps(row)}\n" for row in rows))
    return result


def _select(directory: EntryDirectory, stored: Versions, *, takes_all: bool) -> ExportResult:
    """A file with an issued certificate would undo its next renewal, so none is ever written."""
    result = ExportResult({}, {})
    for key, version in stored.items():
        manager = directory.ownership.other_manager(version)
        if not manager or (manager != ACME and (takes_all or key in directory.versions)):
            result.exported[key] = version
        else:
            result.left_out.setdefault(manager, []).append(version.title)
    return result


def _write_entry(directory: EntryDirectory, version: EntryVersion, *, with_keys: bool) -> Path:
    if known := directory.paths.get(version.key):
        path = known.with_suffix(".json")
    else:
        kind, name = version.key
        stem = "_all" if name == "*" else _file_name(name)
        path = directory.root / kind / f"{stem}.json"
    while path != known and os.path.lexists(path):  # It has another entry.
        path = path.with_name(f"{path.stem}_.json")
    document = version.document if with_keys else version.public
    text = json.dumps(document, indent=2, ensure_ascii=False)
    _write(path, f"{text}\n", is_secret=document != version.public)
    return path


def _file_name(name: str) -> str:
    """Returns one short word of ASCII, which does not hide a file."""
    word = quote(name, safe="", errors="surrogateescape")
    return (f"%2E{word[1:]}" if word.startswith(".") else word)[:_STEM_CHARS_MAX]


def _write(path: Path, text: str, *, is_secret: bool = False) -> None:
    """Replaces a file atomically."""
    with file_errors("Cannot write the export", str(path)):
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor, draft = mkstemp(dir=path.parent, prefix=".")
        with open(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(text)
        if not is_secret:  # The directory was created under the umask.
            os.chmod(draft, path.parent.stat().st_mode & 0o666)
        os.replace(draft, path)
