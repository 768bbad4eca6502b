"""Tries the changes on a state of its own, whose modules `config export` need not load."""

from proconsul.cli.mesh.directory.sides import Sides, entries_around
from proconsul.cli.mesh.intention_mistakes import refuse_mistakes_in_entries
from proconsul.gitops.changes import Comparison
from proconsul.gitops.planner import validate


def validate_changes(sides: Sides, comparison: Comparison) -> None:
    """Raises `CommandError` if the primary would refuse the changes, or if an intention has a mistake."""
    validate(sides.directory, sides.state, comparison.changes)
    before, after = entries_around(sides, comparison)
    refuse_mistakes_in_entries(sides.client, ((after[key], before.get(key)) for key in after))
