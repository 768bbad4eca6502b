"""Plants faults in the product, to show that the checks of the demo and of histories can fail."""

import os
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock

from proconsul.domain.branch_config import entries
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.shared_keys import obstacles
from proconsul.federation.sync import acl_plan, feed, publisher, replica
from proconsul.gitops import ownership
from proconsul.util.refusal import Refusal

_DIAL_DIRECTLY = """
import json, pathlib, socket, sys

if sys.orig_argv[-1].endswith("dc2-s1/agent.json"):
    other = pathlib.Path(sys.orig_argv[-1].replace("dc2-s1", "dc1-s1"))
    with socket.socket() as direct:
        direct.settimeout(0.1)
        direct.connect_ex((json.loads(other.read_text())["advertise_addr_wan"], 8300))
"""


def demo_with_a_direct_dial(directory: Path, network: str) -> subprocess.CompletedProcess[str]:
    """The server of dc2 dials that of dc1 once, at its start. `network` is `-loopback` or `-netns`."""
    (directory / "sitecustomize.py").write_text(_DIAL_DIRECTLY)
    argv = [sys.executable, "-m", "proconsul", "dev", "-once", network, "-dir", str(directory)]
    environment = {**os.environ, "PYTHONPATH": str(directory)}
    return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)


# Release 0.3.0 had the following faults. Each is planted in this process, and so in all simulated machines.


def export_outlives_apply() -> AbstractContextManager[object]:
    """An entry that is changed back to its exported version looks untouched, so `apply` overwrites it."""
    return mock.patch.object(ownership, "_pending_claims", lambda manifest, *_: manifest.exported)


def disconnect_misses_branches() -> AbstractContextManager[object]:
    """A branch's copy of the entry `mesh` lacks the requests of `intention disconnect`."""
    return mock.patch.object(entries, "disconnects_for_branch", return_value={})


def former_primary_gets_no_copy() -> AbstractContextManager[object]:
    """A former primary that the entry does not include accepts writes to the shared keys."""
    return mock.patch.object(SharedKeysConfigEntry, "omitted", return_value=None)


def edit_freezes_copies() -> AbstractContextManager[object]:
    """A site takes the keys that it has copied under another prefix for its own."""
    original = obstacles._descended

    def with_same_prefix(share: Any, provenance: Any) -> Any:
        return original(share, [row for row in provenance if row.prefix == share.prefix])

    return mock.patch.object(obstacles, "_descended", with_same_prefix)


# No release had the following faults. Each breaks one promise of the synchronisation.


def commands_commit_one_by_one() -> AbstractContextManager[object]:
    """A site shows a part of a change."""
    commit = replica.commit_batch

    async def one_by_one(context: Any, commands: list[Any]) -> list[Any]:
        return [refusal for command in commands for refusal in await commit(context, [command])]

    return mock.patch.object(replica, "commit_batch", one_by_one)


def lists_are_compared_without_a_reason() -> AbstractContextManager[object]:
    """A full member falls back to lists, although it knows that all servers run this build."""
    return mock.patch.object(
        replica, "obstacle", lambda site: None if site.is_branch else Refusal("it was planted")
    )


def live_token_is_deleted_early() -> AbstractContextManager[object]:
    """During a long transfer, a site also deletes a token that still exists."""
    plan_urgent = acl_plan.AclPlanner.plan_urgent

    def with_another(planner: Any, difference: Any) -> Any:
        plan = yield from plan_urgent(planner, difference)
        if plan.commands:
            kind = acl_plan.RowKind.TOKENS
            last = max(row.key for row in difference.local[kind].rows.values())
            acl_plan._delete(plan, planner._commands[kind], [last.removeprefix(kind.prefix)])
        return plan

    return mock.patch.object(acl_plan.AclPlanner, "plan_urgent", with_another)


def primary_repeats_an_old_state() -> AbstractContextManager[object]:
    """Now and then, the primary offers a site a state that it has offered before."""
    respond = feed.Feed.respond
    offers: dict[object, list[Any]] = {}

    async def with_old_offers(self: Any, site: Any, request: Any, present: Any) -> Any:
        async def present_or_old() -> Any:
            earlier = offers.setdefault((self, site), [])
            earlier.append(await present())
            return earlier[-20 if len(earlier) > 60 and not request.target else -1]

        return await respond(self, site, request, present_or_old)

    return mock.patch.object(feed.Feed, "respond", with_old_offers)


def compared_counts_as_arrived() -> AbstractContextManager[object]:
    """The primary counts a state as arrived once it has compared a site with it."""

    def note(position: Any, offer: Any) -> None:
        if offer:
            position.sequence = position.compared = max(position.sequence, offer.sequence)

    return mock.patch.object(publisher._Position, "note", note)


def equal_rows_are_written_again() -> AbstractContextManager[object]:
    """A site commits each single change twice, which changes nothing."""
    commit = replica.commit_alone

    async def twice(context: Any, command: Any) -> bool:
        return await commit(context, command) and await commit(context, command)

    return mock.patch.object(replica, "commit_alone", twice)
