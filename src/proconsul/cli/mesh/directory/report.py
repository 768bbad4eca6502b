"""Prints the changes of `config diff` and `config apply`, as text and as JSON."""

from typing import Any

from proconsul.cli.command import (
    out,
)
from proconsul.cli.mesh.config_entries import warn_of_open_paths
from proconsul.cli.mesh.directory.sides import Sides
from proconsul.client import Client
from proconsul.gitops.changes import Comparison, PlannedChange
from proconsul.util.printable import printable


def shown_changes(comparison: Comparison) -> list[PlannedChange]:
    return [row for row in comparison.changes.values() if row.changes_entry or row.conflict]


def announce(change: PlannedChange) -> None:
    out(printable(f"==> {change.verb.capitalize()} the {change.title}"))


def advise(client: Client, changes: list[PlannedChange]) -> None:
    """Warns of open paths as `config write` does, for all changes together."""
    if routes := [row.name for row in changes if row.kind in ("http-route", "route-policy")]:
        warn_of_open_paths(client, routes)


def json_report(sides: Sides, comparison: Comparison) -> dict[str, Any]:
    changes = [
        {
            "Action": change.verb,
            "Kind": change.kind,
            "Name": change.name,
            "NeedsForce": bool(change.conflict),
            "Conflict": change.conflict,
            "Old": change.stored.public if change.stored else None,
            "New": change.wanted.public if change.wanted else None,
        }
        for change in shown_changes(comparison)
    ]
    drift = comparison.unowned if sides.directory.manifest.complete else []
    return {
        "Directory": sides.directory.manifest.id,
        "Changes": changes,
        "Drift": [version.public for version in drift],
    }
