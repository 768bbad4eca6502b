"""The files of a directory of config entries. All functions raise `CommandError`."""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkstemp
from urllib.parse import quote

import msgspec

from proconsul.config.entry_text import parse_entry_text
from proconsul.config.errors import SettingError
from proconsul.config.sources import MAX_FILE_BYTES
from proconsul.domain.base import GoStruct
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.domain.mesh.config_entries.directories import DIRECTORY_ID, EntryClaim
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.gitops.documents import EntryVersion, Versions
from proconsul.gitops.identity import Origin, origin_of
from proconsul.gitops.misnamed import is_misnamed
from proconsul.gitops.primary import is_derived
from proconsul.runtime import file_format, regular_file, text_file
from proconsul.util.command_errors import CommandError, file_errors

MANIFEST = ".directory"
MANIFEST_VERSION = 1
OLDER_EXPORT = ".exported"
"""The file in which `export` of release 0.3.0 noted what it had read."""
ENTRY_ERRORS = (SettingError, ConfigEntryError, WeakDecodeError)
_SUFFIXES = (".hcl", ".json")
_STEM_CHARS_MAX = 200


class ExportedClaim(EntryClaim, frozen=True, omit_defaults=True):
    """A version that an export has read, and that the record lacked. An empty digest means no entry."""

    replaces: str = ""
    """The digest that the record had for the entry at that time, or "" if it had none."""


class Manifest(GoStruct, frozen=True, omit_defaults=True):
    """The contents of the file `.directory`."""

    id: str
    complete: bool = False
    """True if every entry that people write should be in a directory, so that any other is drift."""
    export: str = ""
    """The ID of the last export, or "" if there was none."""
    exported: tuple[ExportedClaim, ...] = ()
    revisions: tuple[str, ...] = ()
    """The recorded checkouts whose changes the files have. Only a directory outside of git adds any."""


@dataclass
class EntryDirectory:
    """What a directory holds. `versions` and `paths` have the same keys."""

    root: Path
    origin: Origin
    manifest: Manifest
    has_manifest: bool
    """False if `manifest` is not in a file yet."""
    older_export: list[tuple[str, str]] | None
    """The kinds and names in `OLDER_EXPORT`, or None without that file."""
    versions: Versions = field(default_factory=dict)
    paths: dict[EntryKey, Path] = field(default_factory=dict)
    unread: list[Path] = field(default_factory=list)
    """The files in YAML, which their author may take for entries."""
    misnamed: list[Path] = field(default_factory=list)
    """The files that are skipped for their names, but were probably meant as entries."""

    @property
    def folder(self) -> str:
        """The name of the folder, as release 0.3.0 noted it."""
        return _file_name(Path(os.path.abspath(self.root)).name)


def load(root: Path, owner: str) -> EntryDirectory:
    """Reads all files in HCL and JSON below `root`, except hidden ones. The error names every bad file.

    `owner` is the ID that the user has chosen, or "".
    """
    origin = origin_of(root)
    older_export = _read_older_export(root / OLDER_EXPORT)
    stored = _read_manifest(root / MANIFEST)
    if stored and owner not in ("", stored.id):
        raise CommandError(
            f"{root} already has the ID {stored.id}: leave -owner out. If it is a copy that should"
            f" become a directory of its own, delete {root / MANIFEST}"
        )
    manifest = stored or Manifest(owner or origin.new_id(), complete=older_export is not None)
    directory = EntryDirectory(root, origin, manifest, stored is not None, older_export)
    problems = []
    for path in _files(root, ()):
        if path.suffix.lower() in (".yaml", ".yml"):
            directory.unread.append(path)
            continue
        if path.suffix.lower() not in _SUFFIXES:
            if is_misnamed(path):
                directory.misnamed.append(path)
            continue
        try:
            version = _read_entry(path)
        except ENTRY_ERRORS as error:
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
        return parse_entry(regular_file.read(path, MAX_FILE_BYTES))


def is_entry_file(path: str) -> bool:
    """Returns True if `load` takes a file for an entry, given its path below the directory."""
    is_hidden = any(part.startswith(".") for part in Path(path).parts)
    return Path(path).suffix.lower() in _SUFFIXES and not is_hidden


def parse_entry(data: bytes) -> EntryVersion:
    """Returns the entry in a file's contents. Raises one of `ENTRY_ERRORS`."""
    try:
        raw = parse_entry_text(text_file.decode(data, "it"), "it")
    except text_file.NotTextError as error:
        raise ConfigEntryError(error.strerror) from None
    raw.pop("Status", None)  # from `config read`
    return EntryVersion.of(raw)


def _read_manifest(path: Path) -> Manifest | None:
    """An unreadable file stops the command. Without it, the directory would get another ID."""
    if not os.path.lexists(path):
        return None
    with file_errors("Cannot read the ID of the directory", str(path)):
        text = text_file.decode(regular_file.read(path), path).encode()
    with suppress(msgspec.DecodeError):
        try:
            file_format.version_of(text, MANIFEST_VERSION)
        except file_format.NewerFormatError as error:
            raise CommandError(f"Cannot read {path}: {error}. Upgrade proconsul here") from None
        manifest: Manifest = msgspec.json.decode(text, type=Manifest)
        kinds = {claim.kind for claim in manifest.exported}
        if DIRECTORY_ID.fullmatch(manifest.id) and kinds <= ENTRY_TYPES.keys():
            return manifest
    raise CommandError(f"{path} is damaged, or from a newer release: restore it from git")


def _read_older_export(path: Path) -> list[tuple[str, str]] | None:
    if not os.path.exists(path):
        return None
    with file_errors("Cannot read the record of the export", str(path)):
        lines = regular_file.read(path).splitlines()
    try:
        rows = [msgspec.json.decode(line, type=tuple[str, str, str, int]) for line in lines]
    except msgspec.DecodeError:
        raise CommandError(
            f"{path} is damaged: restore it, or delete it and export again"
        ) from None
    return [(kind, name) for kind, name, _, _ in rows if kind in ENTRY_TYPES]


def write_manifest(directory: EntryDirectory, manifest: Manifest) -> None:
    """Replaces the file `.directory`."""
    content = file_format.stamp(msgspec.json.encode(manifest), MANIFEST_VERSION)
    text = msgspec.json.format(content, indent=2).decode()
    _write(directory.root / MANIFEST, f"{text}\n")


def write_entry(directory: EntryDirectory, version: EntryVersion, *, with_keys: bool) -> Path:
    """Writes an entry as JSON, beside its present file if it has one. Returns the path."""
    if known := directory.paths.get(version.key):
        path = known.with_suffix(".json")
    else:
        kind, name = version.key
        stem = "_all" if name == "*" else _file_name(name)
        path = directory.root / kind / f"{stem}.json"
    while path != known and os.path.lexists(path):  # It has another entry.
        path = path.with_name(f"{path.stem}_.json")
    spelled = version.for_file()
    document = spelled.document if with_keys else spelled.public
    text = json.dumps(document, indent=2, ensure_ascii=False)
    _write(path, f"{text}\n", is_secret=document != spelled.public)
    return path


def _file_name(name: str) -> str:
    """Returns one short word of ASCII, which does not hide a file."""
    word = quote(name, safe="", errors="surrogateescape")
    return (f"%2E{word[1:]}" if word.startswith(".") else word)[:_STEM_CHARS_MAX]


def _write(path: Path, text: str, *, is_secret: bool = False) -> None:
    """Replaces a file atomically."""
    with file_errors("Cannot write to the directory", str(path)):
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor, draft = mkstemp(dir=path.parent, prefix=".")
        with open(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(text)
        if not is_secret:  # The directory was created under the umask.
            os.chmod(draft, path.parent.stat().st_mode & 0o666)
        os.replace(draft, path)
