"""Reads audit logs."""

import json
from pathlib import Path
from typing import Any


def read_events(path: Path) -> list[dict[str, Any]]:
    """Returns the payloads of all complete lines."""
    return [json.loads(line)["payload"] for line in path.read_text().split("\n")[:-1]]


def contains(tree: Any, part: Any) -> bool:
    """Returns True if `tree` has all fields of `part`, at any depth."""
    if isinstance(part, dict) and isinstance(tree, dict):
        return all(contains(tree.get(name), value) for name, value in part.items())
    return bool(tree == part)


def find_events(path: Path, outcome: str = "success", **fields: Any) -> list[dict[str, Any]]:
    wanted = {"response": {"outcome": outcome}, **fields}
    return [event for event in read_events(path) if contains(event, wanted)]
