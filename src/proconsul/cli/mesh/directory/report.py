"""Prints the changes of `config diff` and `config apply`, as text and as JSON."""

from typing import Any

from proconsul.cli.command import (
    out,
)
from proconsul.cli.mesh.config_entries import warn_of_open_paths
from proconsul.cli.mesh.directory.sides import Sides
from proconsul.cli.mesh.disconnect import note_spared_pairs
from proconsul.cli.mesh.intention_sites import note_groups_of
from proconsul.client import Client
from proconsul.gitops.access import losing_sources
from proconsul.gitops.changes import Comparison, PlannedChange
from proconsul.util.printable import printable


def shown_changes(comparison: Comparison) -> list[PlannedChange]:
    return [row for row in comparison.changes.values() if row.changes_entry or row.conflict]


def announce(change: PlannedChange) -> None:
    out(printable(f"==> {change.verb.capitalize()} the {change.title}"))


def advise(client: Client, changes: list[PlannedChange]) -> None:
    """Prints what `config write` would, for all changes together."""
    pairs = []
    routes = []
    for change in changes:
        if change.wanted:
            note_groups_of(client, change.wanted.entry)
        if change.kind == "service-intentions":
            old, new = (side.public if side else {} for side in (change.stored, change.wanted))
            pairs += [(source, change.name) for source in losing_sources(old, new)]
        elif change.kind in ("http-route", "route-policy"):
            routes.append(change.name)
    note_spared_pairs(pairs)
    if routes:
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
