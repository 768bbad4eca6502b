"""Turns the changes for a directory into a checked and ordered plan, and applies it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from proconsul.gitops.changes import PlannedChange, Versions
from proconsul.gitops.directory import EntryDirectory
from proconsul.gitops.flows import MeshTransition
from proconsul.gitops.ordering import NoSafeOrderError, SafeOrder, find_order
from proconsul.gitops.primary import PrimaryEntries
from proconsul.gitops.validation import TrialState, own_problem
from proconsul.mesh.config_entries.transition import EntriesByKey
from proconsul.util.command_errors import CommandError

_NEW_INDEX = 1 << 62
"""The `CreateIndex` that is assumed for new entries."""


@dataclass(frozen=True, repr=False)
class ApplyPlan:
    """Changes in the order of their writes. They were planned against the versions in `stored`."""

    changes: list[PlannedChange]
    stored: Versions
    order: SafeOrder


def make_plan(
    directory: EntryDirectory,
    stored: Versions,
    changes: Sequence[PlannedChange],
    default_policies: tuple[bool, ...],
) -> ApplyPlan:
    """Validates and orders the changes. Raises `CommandError` that names all entries at fault."""
    changes = _completed(directory, changes)
    by_key = {change.key: change for change in changes}
    old = {key: version.entry for key, version in stored.items()}
    new = _after(old, changes)
    _refuse_invalid(list(_misfits(directory, old, new)))
    transition = MeshTransition(old, new, default_policies)
    try:
        order = find_order(transition, [key for key in by_key if key in transition.changed])
    except NoSafeOrderError as error:
        reasons = (f"  To {by_key[key].action} first {why}" for key, why in error.reasons.items())
        raise CommandError(
            "\n".join(["Nothing was changed, because no order of these changes is safe:", *reasons])
            + "\nApply them in two steps. In the first, only remove the access or the references"
            " that will end"
        ) from None
    adoptions = [change for change in changes if change.key not in transition.changed]
    return ApplyPlan([*(by_key[key] for key in order.keys), *adoptions], stored, order)


def _completed(directory: EntryDirectory, changes: Sequence[PlannedChange]) -> list[PlannedChange]:
    """Returns the changes with their secret keys, if each entry is valid by itself."""
    completed = []
    problems = []
    for planned in changes:
        change = planned
        try:
            # A token that sees no key can still compare, and the primary refuses its writes.
            if change.wanted and not (change.stored and change.stored.lacks_secrets):
                change = replace(change, wanted=change.wanted.with_secrets_of(change.stored))
            is_whole = change.wanted and not change.wanted.lacks_secrets
            if is_whole and (problem := own_problem(change)):
                raise CommandError(problem.reason)
        except CommandError as error:
            problems.append(f"{directory.paths[change.key]}: {error}")
        completed.append(change)
    _refuse_invalid(problems)
    return completed


def _after(old: EntriesByKey, changes: Sequence[PlannedChange]) -> EntriesByKey:
    """Returns the final entries. Those whose contents stay are the same objects."""
    new = dict(old)
    for change in changes:
        if change.wanted is None:
            del new[change.key]
        elif change.verb != "adopt":
            age = change.stored.entry.create_index if change.stored else _NEW_INDEX
            new[change.key] = structs.replace(change.wanted.entry, create_index=age)
    return new


def _misfits(directory: EntryDirectory, old: EntriesByKey, new: EntriesByKey) -> Iterator[str]:
    """Describes the entries that would not fit to the others in the end, unless they do not fit now."""
    before = TrialState(old)
    after = TrialState(new)
    for key, entry in new.items():
        misfit = after.misfit(key, entry)
        if misfit and (entry is not old.get(key) or not before.misfit(key, entry)):
            place = directory.paths.get(key) or f"The primary's {entry.KIND} {entry.name}"
            yield f"{place}: {misfit.reason}"


def _refuse_invalid(problems: Sequence[str]) -> None:
    if problems:
        head = "Nothing was changed, because these entries would be invalid:"
        raise CommandError("\n".join([head, *problems]))


def apply_plan(
    plan: ApplyPlan, primary: PrimaryEntries, report: Callable[[PlannedChange, str | None], None]
) -> None:
    """Writes a plan, after the leader has checked all of its changes. Raises `CommandError`.

    `report` gets each change that was made, and its warning. An interruption needs no cleanup.
    """
    expected = dict(plan.stored)
    if len(plan.changes) > 1:
        present = TrialState({key: version.entry for key, version in expected.items()})
        for change in plan.changes:
            entry = change.wanted.entry if change.wanted else None
            primary.dry_run(change, fits_now=not present.misfit(change.key, entry))
        primary.require_all_unchanged(expected)
    for change in plan.changes:
        primary.require_unchanged(plan.order.dependencies.get(change.key, ()), expected)
        report(change, primary.write(change))
        if change.wanted:
            expected[change.key] = change.wanted
        else:
            del expected[change.key]
