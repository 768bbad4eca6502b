"""Commits the commands that make a site's rows equal to the received ones, in one transaction.

A single change is an ordinary command. Several are enclosed in a guarded batch, whose entries are not checked
against each other, since the primary has had them together. A command that the site cannot store is left out
and reported, so that it holds up no revocation.
"""

import logging
from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from msgspec import Raw

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import raw_bytes
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.log.batch import PART_BYTES, BatchPart
from proconsul.domain.log.commands import adapt_command, check_command
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.requirements import guarded_needs, guarded_requirements
from proconsul.federation.sync.tree import StoredTree
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.replication.parts import commit_parts
from proconsul.state.errors import StateError
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps


class TreeDifference(NamedTuple):
    """A site's own trees and the received ones, for the kinds that the last response had."""

    local: Mapping[RowKind, StoredTree]
    received: Mapping[RowKind, StoredTree]

    def keys(self, kind: RowKind) -> list[str]:
        """Returns the keys whose rows differ, in order. There are none for a kind that was not received."""
        if kind not in self.received:
            return []
        return sorted(self.local[kind].differing_keys(self.received[kind]))


class PlannedCommand(NamedTuple):
    """An ordinary command of the log."""

    type: MessageType
    request: Any
    subject: str
    """What it changes, for messages. It has no secret."""
    deleted: tuple[str, ...] = ()
    """The names of the rows that it deletes, for the log."""


class RefusedCommand(NamedTuple):
    """A command of a batch that has had no effect."""

    command: PlannedCommand
    reason: str


class Plan:
    """What one round changes."""

    def __init__(self) -> None:
        self.commands: list[PlannedCommand] = []
        self.denials: list[str] = []
        """The intentions that it stores as denials, each with the reason."""
        self.warnings: list[str] = []


class UnitPlanner(Protocol):
    """Decides how a site stores the rows of one unit."""

    async def prepare(self, difference: TreeDifference, token: str) -> bool:
        """Runs before a complete state is committed. `token` is the replication token.

        Returns False if it has changed the primary's state. The caller then fetches again instead.
        """

    def plan(self, difference: TreeDifference) -> Steps[Plan]:
        """Returns the commands for a complete state. Raises `WireError`."""

    def plan_urgent(self, difference: TreeDifference) -> Steps[Plan]:
        """Returns the commands that must not wait for the rest of an incomplete state."""

    def problems(self, plan: Plan, log: logging.Logger) -> list[str]:
        """Returns an error message for each reason why committed rows lack some of their effect."""


async def commit_alone(context: ServerContext, command: PlannedCommand) -> bool:
    """Proposes one command as it is. Returns False if the state refuses it.

    Most changes affect one row. Unlike a batch, this leaves no guard that could stop a downgrade.
    """
    try:
        if command.type is MessageType.CONFIG_ENTRY:
            await commit_entry(context, command.request)
        else:
            await context.apply(command.type, command.request)
    except StateError:
        return False
    return True


async def commit_batch(
    context: ServerContext, commands: list[PlannedCommand]
) -> list[RefusedCommand]:
    """Applies the commands atomically, except for those that are malformed or cannot be stored.

    Returns those with their reasons. Raises Raft's errors and `StateError`.
    """
    parts, included, refusals = await run_steps(_parts(context, commands), internal=True)
    if included:
        refused: dict[int, str] = await commit_parts(context, MessageType.BATCH, parts)
        refusals += (RefusedCommand(included[at], reason) for at, reason in refused.items())
    return refusals


def _parts(
    context: ServerContext, commands: list[PlannedCommand]
) -> Steps[tuple[list[BatchPart], list[PlannedCommand], list[RefusedCommand]]]:
    """Returns the parts, the commands in them, and why the others cannot be proposed."""
    groups: list[list[Raw]] = [[]]
    included = []
    refusals = []
    needs = Capability.NONE
    size = 0
    for command in commands:
        request = adapt_command(command.request, context.store.tables.rules, context.raft_servers)
        data = encode_command(command.type, request)
        yield
        try:
            check_command(command.type, data[1:])
        except WireError as error:
            refusals.append(RefusedCommand(command, str(error)))
            continue
        required = guarded_requirements(request)
        if problem := context.raft_servers().unstorable(required):
            refusals.append(RefusedCommand(command, problem.reason))
            continue
        if size and size + len(data) > PART_BYTES:
            groups.append([])
            size = 0
        size += len(data)
        groups[-1].append(raw_bytes(data))
        included.append(command)
        needs |= guarded_needs(required)
    return [BatchPart.of(group, needs) for group in groups], included, refusals
