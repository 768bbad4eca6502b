"""Writes a site's declared and added devices as the HCL of one entry. There is no I/O here."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from proconsul.domain.enrolment.device_reports import AddedDevice
from proconsul.domain.mesh.config_entries.devices import DEVICES
from proconsul.util.printable import plain_text

type Document = dict[str, Any]


class Adoption(NamedTuple):
    """The entry as the API takes it, and the lines that explain what it lacks."""

    entry: Document
    comments: list[str]


def adoption(site: str, present: Mapping[str, Any], added: Sequence[AddedDevice]) -> Adoption:
    """Adds to the `present` entry, which may be empty. A device that it has stays as it is."""
    declared = {row["Name"]: row for row in present.get("Devices") or ()}
    adopted: dict[str, AddedDevice] = {}
    comments = []
    for row in added:
        name = row.device["Name"]
        subject = plain_text(f"{name} on {row.node}")
        if name in declared:
            continue
        if row.obstacle:
            comments.append(f"{subject} is left out: {plain_text(row.obstacle)}")
            comments.append(f"  {_literal(row.device)},")
        elif (first := adopted.setdefault(name, row)).device != row.device:
            comments.append(f"{subject} has other options, and gets those of {first.node}")
        elif row.lost:
            comments.append(f"{subject} loses its {plain_text(' and '.join(row.lost))}")
    if adopted:  # Only each machine knows its users.
        comments.append(
            "An adopted device loses its -allow-user: see `proconsul services list` there"
        )
    devices = [*declared.values(), *(row.device for row in adopted.values())]
    entry = {"Kind": DEVICES, "Name": site, "Devices": devices}
    if meta := present.get("Meta"):
        entry["Meta"] = meta
    return Adoption(entry, comments)


def hcl_lines(entry: Document, comments: Iterable[str]) -> Iterator[str]:
    """Yields the file, with one line for each device."""
    yield from (f"# {comment}" for comment in comments)
    yield from (f"{key} = {_literal(value)}" for key, value in entry.items() if key != "Devices")
    yield "Devices = ["
    yield from (f"  {_literal(device)}," for device in entry["Devices"])
    yield "]"


def _literal(value: object) -> str:
    """`${` is escaped, or HCL would read on past the closing quote."""
    if isinstance(value, dict):
        pairs = (f"{_key(key)} = {_literal(member)}" for key, member in value.items())
        return f"{{ {', '.join(pairs)} }}"
    if isinstance(value, list):
        return f"[{', '.join(map(_literal, value))}]"
    return json.dumps(value, ensure_ascii=not str(value).isprintable()).replace("${", r"\u0024{")


def _key(key: str) -> str:
    return key if re.fullmatch("[A-Z][A-Za-z]*", key) else _literal(key)
