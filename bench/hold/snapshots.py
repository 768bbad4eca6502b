"""Saves and restores a snapshot, which leaves the state as it was."""

from bench.hold.scenario import Scenario
from bench.hold.senders import Target, exchange, http
from bench.hold.state import MANAGER

_RESTORE_S_MAX = 180.0
"""The bystander must continue until the restore has finished, also with ten times the state."""


def _restore(target: Target) -> str:
    saved = target.cluster.fetch("GET", "/v1/snapshot", host=target.leader)
    request = http("PUT", "/v1/snapshot", saved, token=target.token(MANAGER), close=True)
    return exchange({target.leader: [request]}, seconds=_RESTORE_S_MAX)


SNAPSHOTS = (
    Scenario("restore: the state's own snapshot", MANAGER, _restore, short=True, administrative=True),
)  # fmt: skip
