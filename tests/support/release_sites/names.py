"""Lists the records, message types and capabilities of the code that it runs in."""

import re
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

import proconsul
from proconsul.compat.capabilities import Capability
from proconsul.domain.log.messages import MessageType
from proconsul.domain.system_metadata import Record

type Stored = Record[Any] | MessageType | Capability

_DEFINITION = re.compile(r"^(\w+)(?::.*)? = Record[(\[]", re.MULTILINE)


@cache
def records() -> list[Record[Any]]:
    """Returns each kind of record. Subsystems define their own, and no table has them all."""
    root = Path(proconsul.__file__).parent
    found = []
    for path in root.rglob("*.py"):
        text = path.read_text()
        for name in _DEFINITION.findall(text) if " = Record" in text else ():
            module = ".".join(path.relative_to(root.parent).with_suffix("").parts)
            found.append(getattr(import_module(module), name))
    return found


def name_of(stored: Stored) -> str:
    """Returns the spelling that stored data have, which a rename in the code does not change."""
    match stored:
        case Record():
            return f"record {stored.name}"
        case MessageType():
            return f"message {stored.value}"
        case Capability():
            return f"capability {stored.name}"


def everything() -> list[Stored]:
    return [*records(), *MessageType, *Capability]
