"""Keeps the operator's edits of a service's file, by a three-way merge like that of `kubectl apply`.

The base of the merge is a copy of what the flags generated last time, in a folder that the agent ignores.
"""

import json
from collections import Counter
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import Any

from proconsul.domain.mesh.local_listeners import OUTBOUND_ONLY
from proconsul.host import system as host
from proconsul.host.services import definition
from proconsul.host.services.definition import Definition, Document
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError

_IDENTIFYING = (
    "destination_name",
    "datacenter",
    "destination_peer",
    "device_port",
    "device_udp",
    "name",
)
_COLLECTIONS = (".tags", ".config")
"""When the flags no longer set these fields, the operator's entries in them stay without a conflict."""


def base_path(folder: Path, service_id: str) -> Path:
    """Returns the file with the unedited definition. It has no token."""
    return definition.path_of(folder / "generated", service_id)


def base_of(folder: Path, present: Definition) -> str:
    """Returns what the flags generated last time. Earlier releases kept no copy, and had fewer flags."""
    text = host.read(base_path(folder, present.id))
    if definition.parse(text):
        return text
    earlier = Definition(
        name=present.name,
        id=present.id,
        port=present.port,
        check_path=present.check_path,
        upstreams=present.upstreams,
        sidecar_port=present.sidecar_port,
    )
    if present.external:
        earlier = replace(earlier, address=present.address, external=present.external)
        earlier = replace(earlier, shared_envoy=present.shared_envoy)
    return definition.encode(earlier.document())


def save_base(folder: Path, service: Definition) -> None:
    """Stores the base of the next merge. The file's time stays that of the last change of the flags."""
    path = base_path(folder, service.id)
    text = definition.encode(replace(service, token="").document())
    if host.read(path) != text:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        atomic_file.replace(path, text)


def delete_base(folder: Path, service_id: str) -> None:
    """Deletes the copy, and its folder with the last one."""
    path = base_path(folder, service_id)
    path.unlink(missing_ok=True)
    with suppress(OSError):
        path.parent.rmdir()


def with_edits(folder: Path, service: Definition) -> str:
    """Returns the new text of the service's file. Raises `CommandError`, which names all conflicts."""
    path = definition.path_of(folder, service.id)
    text = host.read(path)
    if not (present := definition.parse(text)):
        return definition.encode(service.document())
    merger = _Merger()
    wanted = replace(service, token="").document()
    base = json.loads(base_of(folder, present))
    merged: Document = merger.merge("", base, json.loads(text), wanted)
    if merger.conflicts:
        raise conflict_error(path, merger.conflicts)
    merged["service"]["token"] = service.token
    # A sidecar with metadata of its own inherits none.
    if meta := merged["service"]["connect"]["sidecar_service"].get("meta"):
        meta.pop(OUTBOUND_ONLY, None)
        meta.update(service.markers)
    return definition.encode(merged)


def conflict_error(path: Path, conflicts: list[str]) -> CommandError:
    """Returns the refusal of options that contradict the file."""
    lines = "".join(f"  {conflict}\n" for conflict in conflicts)
    return CommandError(
        f"The options conflict with your edits of {path}:\n{lines}"
        "Nothing was changed. Make the file and the options agree, and repeat the command"
    )


class _Merger:
    """Merges JSON values, and collects the conflicts. None stands for an absent value."""

    def __init__(self) -> None:
        self.conflicts: list[str] = []

    def merge(self, path: str, base: Any, edited: Any, wanted: Any) -> Any:
        """Returns `edited` with the changes from `base` to `wanted`."""
        if edited == base:
            return wanted
        if wanted in (base, edited) or edited is None:
            return edited
        if type(edited) is type(wanted) or (wanted is None and path.endswith(_COLLECTIONS)):
            if isinstance(edited, dict):
                return self._merge_objects(path, base or {}, edited, wanted or {})
            if isinstance(edited, list):
                return self._merge_lists(path, base or [], edited, wanted or [])
        change = "remove it" if wanted is None else f"set it to {json.dumps(wanted)}"
        self.conflicts.append(f"You have changed {path[1:]}, and the options {change}")
        return edited

    def _merge_objects(
        self, path: str, base: Document, edited: Document, wanted: Document
    ) -> Document:
        for key in sorted(edited.keys() - wanted.keys()):
            # The agent ignores the case of settings, so one spelling would hide the other.
            if key.lower() in wanted and not path.endswith(".meta"):
                self.conflicts.append(f"Write {path[1:]}.{key} in lower case")
        merged = {
            key: self.merge(f"{path}.{key}", base.get(key), edited.get(key), wanted.get(key))
            for key in edited | wanted
        }
        return {key: value for key, value in merged.items() if value is not None}

    def _merge_lists(self, path: str, *versions: list[Any]) -> list[Any]:
        base, edited, wanted = map(_by_identity, versions)
        merged = (
            self.merge(f"{path}[{key[0]}]", base.get(key), edited.get(key), wanted.get(key))
            for key in edited | wanted
        )
        return [entry for entry in merged if entry is not None]


def _by_identity(entries: list[Any]) -> dict[tuple[str, int], Any]:
    """Indexes upstreams by destination, checks by name and strings by value. Repetitions are numbered."""
    seen: Counter[str] = Counter()
    indexed: dict[tuple[str, int], Any] = {}
    for entry in entries:
        identity = str(entry)
        if isinstance(entry, dict):
            identity = " ".join(f"{key}={entry[key]}" for key in _IDENTIFYING if entry.get(key))
            if entry.get("destination_type") == "prepared_query":
                identity += " query"
        seen[identity] += 1
        indexed[identity, seen[identity]] = entry
    return indexed
