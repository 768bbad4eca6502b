"""The names of the files in which a server reports damage to its data (docs/design/consensus.md)."""

from enum import StrEnum

DIRECTORY = "incidents"
"""The folder in the data directory."""
RUNBOOK = "docs/how-to/runbooks/replicas-differ.md"


class Incident(StrEnum):
    """Each file has one line of text."""

    STATE_DIFFERED = "state-differed.txt"
    SNAPSHOT_DAMAGED = "snapshot-damaged.txt"
