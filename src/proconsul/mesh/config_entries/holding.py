"""The leader refuses a write that adds a denial with a site, if that denial would not hold.

Only the endpoints check this. Replication and restores store what the primary has, and stored denials can
always be written again. Consul has no sites in intentions, so its clients' requests keep their meaning.
"""

from collections.abc import Iterable, Mapping
from typing import cast

from proconsul.domain.mesh.called_sites import name_of
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import intention_of
from proconsul.domain.review.holding import (
    breaches,
    completed_denials,
    deny_command,
    describe_breaches,
)
from proconsul.domain.review.rule_set import IntentionSet
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.util.steps import Steps

type ChangedEntries = Mapping[EntryKey, c.ConfigEntry | None]
"""Normalised entries of any kind. None deletes one."""


def rule_set(context: ServerContext, changed: ChangedEntries) -> IntentionSet:
    """Returns the intentions as they would be after these changes."""
    store = context.store

    def find(kind: str, name: str) -> c.ConfigEntry | None:
        key = kind, name
        return changed[key] if key in changed else store.config_entries.find(kind, name)

    def called_by(source: str) -> Iterable[str]:
        written = {name for kind, name in changed if kind == c.SERVICE_INTENTIONS}
        if source == ixn.WILDCARD:
            return written.union(store.intentions.destinations())
        index = store.tables.intention_sources
        return written.union(to for name in (source, ixn.WILDCARD) for to, _ in index.get(name, ()))

    return IntentionSet(
        lambda name: cast(
            "c.ServiceIntentionsConfigEntry | None", find(c.SERVICE_INTENTIONS, name)
        ),
        called_by,
        lambda name: cast("c.DatacenterGroupConfigEntry | None", find(c.DATACENTER_GROUP, name)),
        context.groups.sites(),
        context.config.acl.allows_calls_by_default,
        store.metadata.personal_identities().value,
    )


def denials_with_sites(entry: c.ConfigEntry | None) -> dict[object, c.SourceIntention]:
    """Returns the denials of an entry that name a site on either side, by their sides."""
    sources = entry.sources if isinstance(entry, c.ServiceIntentionsConfigEntry) else None
    return {
        (row.peer, row.datacenter, row.name, scope_of(row)): row
        for row in sources or ()
        if (row.datacenter or row.destination_datacenter or row.destination_group)
        and row.action == ixn.DENY
    }


async def require_holding(context: ServerContext, changed: ChangedEntries) -> None:
    """Raises `RequestError`, with the command that writes all needed denials, unless the added ones hold.

    The caller may write the entries. For the destination `*` that means all, so the error reveals nothing.
    """
    added = []
    for entry in changed.values():
        if isinstance(entry, c.ServiceIntentionsConfigEntry) and (new := denials_with_sites(entry)):
            stored = denials_with_sites(context.store.intentions.entry(entry.name))
            added += [intention_of(entry, row) for key, row in new.items() if key not in stored]
    if added:
        await run_steps(_require_holding(context, changed, added))


def _require_holding(
    context: ServerContext, changed: ChangedEntries, added: list[ixn.Intention]
) -> Steps[None]:
    rules = rule_set(context, changed)
    found = []
    for denial in added:
        # Another check refuses a missing group.
        if not denial.destination_group or rules.find_group(denial.destination_group):
            found += yield from breaches(rules, rules.put(denial))
    if not found:
        return
    denials = yield from completed_denials(
        rules, {name_of(row.denial): row.denial for row in found}.values()
    )
    # The command runs without the rest of this write, which may have removed further allows.
    denials = yield from completed_denials(rule_set(context, {}), denials)
    raise RequestError(
        f"the denial would not hold, because the allow {describe_breaches(found)}. To write all"
        f" denials that are needed, run `{deny_command(denials)}`. If a file has these intentions,"
        " add the same denials there"
    )
