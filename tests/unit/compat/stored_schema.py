"""Lists all that servers store, by the capability that it needs (docs/design/compatibility.md).

`python -m tests.unit.compat.stored_schema` writes the file of each new capability. It never changes an
existing file, because released servers announce that capability already.
"""

from collections.abc import Iterator
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from msgspec import Struct, UnsetType

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import UNGUARDED
from proconsul.domain.catalog.definitions import ServiceBody
from proconsul.domain.fields import Field, declared_fields
from proconsul.domain.log.commands import COMMAND_NEEDS, COMMAND_TYPES
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.state import restore
from tests.support.release_sites.names import records

DIRECTORY = Path(__file__).with_name("schema")
_BEYOND = Capability.BEYOND_CONSUL_2_0
"""It says what Consul lacks, and nothing about our releases. tests/golden/fields checks its fields."""
_ANNOUNCED = ~(UNGUARDED | _BEYOND)


def _roots() -> Iterator[tuple[str, Any, Capability]]:
    for number in MessageType:
        needs = COMMAND_NEEDS[number].needs if number in COMMAND_NEEDS else Capability.NONE
        yield f"message {number.value}", COMMAND_TYPES.get(number), needs
        if number in restore._ROWS:
            yield f"message {number.value}", restore._ROWS[number][0], needs
    for kind, struct in ENTRY_TYPES.items():
        yield f"kind {kind}", struct, struct.NEEDS
    for record in records():
        yield f"record {record.key()}", record.type, Capability.NONE
    yield "service definition", ServiceBody, Capability.NONE


def _fields(type_: Any, inherited: Capability) -> Iterator[tuple[type, Field, Capability]]:
    """Yields each field below a type with its needs. All inside a newer field needs its capability too."""
    for argument in get_args(type_):
        yield from _fields(argument, inherited)
    if isinstance(type_, type) and issubclass(type_, Struct):
        for field in declared_fields(type_):
            needs = field.needs & _ANNOUNCED or inherited & _ANNOUNCED or field.needs
            yield type_, field, needs
            yield from _fields(field.type, needs)


def stored_fields() -> Iterator[tuple[type, Field, Capability]]:
    """Yields (struct, field, needs) for the log, snapshots and records."""
    for _, type_, needs in _roots():
        yield from _fields(type_, needs)


def _shape(type_: Any) -> str:
    origin = get_origin(type_)
    arguments = get_args(type_)
    if origin is Annotated:
        return _shape(arguments[0])
    inner = [_shape(part) for part in arguments if part not in (NoneType, UnsetType, ...)]
    if origin in (Union, UnionType):
        return "|".join(sorted(inner))
    return f"[{','.join(inner)}]" if inner else getattr(type_, "__name__", str(type_))


def current() -> dict[str, set[str]]:
    """Returns the lines of each file. Capabilities that are older than guards share `UNANNOUNCED`."""
    lines = [(f"capability {member.value:#x}", member) for member in ~_BEYOND]
    lines += [(name, needs) for name, _, needs in _roots()]
    lines += [
        (f"{struct.__name__}.{field.encode_name} {_shape(field.type)}", needs)
        for struct, field, needs in stored_fields()
    ]
    files: dict[str, set[str]] = {}
    for line, needs in lines:
        name = ["UNANNOUNCED", *(needs & _ANNOUNCED).names][-1]
        files.setdefault(name, set()).add(" ".join([line, *(needs & ~_BEYOND).names]))
    return files


def frozen() -> dict[str, set[str]]:
    """Returns the lines of each file in `DIRECTORY`."""
    return {path.stem: set(path.read_text().splitlines()) for path in DIRECTORY.glob("*.txt")}


if __name__ == "__main__":
    for capability in current().keys() - frozen().keys():
        (DIRECTORY / f"{capability}.txt").write_text(
            "\n".join([*sorted(current()[capability]), ""])
        )
