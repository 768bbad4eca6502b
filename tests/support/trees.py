"""Shows where two decoded messages differ, for tests that compare with a real peer."""

import json
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import declared_fields

_LATER_IN_VIEWS = frozenset(
    {
        "Datacenter",
        "Interval",
        "Timeout",
        "ExposedPort",
        "consul-version",
        "grpc_tls_port",
        "RootCertTTL",
        "ResultsFilteredByACLs",
    }
)
"""Later fields that handlers add to their responses, and that no struct declares as such."""

_LATER_WORDS = (
    (
        r"Permission denied: [^:]*lacks permission 'keyring:read'[^)]*",
        "Reading keyring denied by ACLs",
    ),
    (
        r"Permission denied: [^:]*lacks permission 'keyring:write'[^)]*",
        "Modifying keyring denied due to ACLs",
    ),
    (r"""(?<=Permission denied): [^:]*lacks permission '\w+:\w+'( on \\?"[^"]*")?""", ""),
    (r"\. The anonymous token is used implicitly [a-z ]+\.", ""),
    (r"\. Repeat the request when the servers [a-z ]+\.", ""),
    (r"ACL system must be bootstrapped [a-z ]+: ", ""),
    (r"token does not exist: (?=ACL not found)", ""),
    (r',\s*("consul-version": ?"[^"]*"|consul-version=[\d.]+|"ResultsFilteredByACLs": ?true)', ""),
    (r'"grpc_tls_port": ?"\d+",\s*', ""),
    (r"(?<=Only )lowercase ", ""),
    (r"(?<=Matched )L4 ", ""),
    (r"(?<=^Consul Agent): UI disabled.*", ""),
    (r"(?<=\.default)\.default\b", ""),  # the partition in the IDs of a discovery chain
)


def in_words_of_1_8(text: str) -> str:
    """Undoes what later versions have added to messages and IDs."""
    for pattern, replacement in _LATER_WORDS:
        text = re.sub(pattern, replacement, text)
    return text


def as_of_1_8(ours: Any, theirs: Any) -> Any:
    """Returns our response without the fields that Consul gained after 1.8, where `theirs` lacks them.

    Both are decoded JSON, or its text. Text comes back as `theirs` if such fields are the only difference in
    values and order, and otherwise unchanged.
    """
    if ours == theirs or type(ours) is not type(theirs):
        return ours
    if isinstance(ours, str) and in_words_of_1_8(ours) == theirs:
        return theirs
    if isinstance(ours, dict):
        ours = {
            key if key in theirs else in_words_of_1_8(key): value for key, value in ours.items()
        }
        if "SourceName" in ours and not theirs.get("Meta", True):
            # Intentions used to show empty metadata. It is inserted at the same place.
            ours = {key: theirs[key] for key in theirs if key in ours or key == "Meta"} | ours
        return {
            key: as_of_1_8(value, theirs.get(key))
            for key, value in ours.items()
            if key in theirs or key not in _later_names()
        }
    if isinstance(ours, list | tuple) and len(ours) == len(theirs):
        return type(ours)(map(as_of_1_8, ours, theirs, strict=True))
    try:
        whole = json.loads(ours)
        wanted = json.loads(theirs)
    except TypeError, ValueError:
        return ours
    reduced = as_of_1_8(whole, wanted)
    return theirs if reduced != whole and json.dumps(reduced) == json.dumps(wanted) else ours


def alike_in_1_8(first: Any, second: Any) -> bool:
    """Returns True if two responses differ only in later fields, whichever of them is ours."""
    return bool(as_of_1_8(first, second) == as_of_1_8(second, first))


@cache
def _later_names() -> frozenset[str]:
    import_module("proconsul.rpc.methods")  # defines the structs of all responses
    return _LATER_IN_VIEWS.union(_tagged_names(GoStruct))


def _tagged_names(base: type) -> Iterator[str]:
    structs: list[type] = base.__subclasses__()
    for struct in structs:
        if struct.__module__.startswith("proconsul.domain"):
            yield from (field.encode_name for field in declared_fields(struct) if field.is_later)
            yield from _tagged_names(struct)


def differences(ours: Any, theirs: Any, where: str = "") -> list[str]:
    """Returns one line for each place that differs in value or type."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        found = [f"{where}.{_name(key)}: only ours" for key in ours.keys() - theirs.keys()]
        found += [
            f"{where}.{_name(key)}: only theirs, {theirs[key]!r:.80}"
            for key in theirs.keys() - ours.keys()
        ]
        for key in ours.keys() & theirs.keys():
            found += differences(ours[key], theirs[key], f"{where}.{_name(key)}")
        return found
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        return [
            line
            for number, (a, b) in enumerate(zip(ours, theirs, strict=True))
            for line in differences(a, b, f"{where}[{number}]")
        ]
    if ours == theirs and type(ours) is type(theirs):
        return []
    return [f"{where}: ours {ours!r:.160}, theirs {theirs!r:.160}"]


def _name(key: object) -> str:
    return key.decode(errors="replace") if isinstance(key, bytes) else str(key)
