"""Says in which datacenters intentions apply, since a group's name does not show that."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from proconsul.cli.command import err, out
from proconsul.cli.mesh.intention_names import destination_of, shown, source_of
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiError, Client
from proconsul.client.models import Intention
from proconsul.domain.mesh.destination_names import scope_of
lazy from proconsul.domain.federation.remedies import command_word
lazy from proconsul.domain.mesh.called_sites import group_effects, with_coverage
lazy from proconsul.domain.mesh.config_entries import kinds
lazy from proconsul.domain.mesh.config_entries.keys import EntryKey, key_of
lazy from proconsul.domain.mesh.config_entries.kinds import (
    ConfigEntry,
    ServiceIntentionsConfigEntry,
)
lazy from proconsul.domain.mesh.intentions import types as ixn
lazy from proconsul.domain.mesh.intentions.entries import intentions_of


def sites_of(intention: Intention) -> str:
    """Returns the datacenters in which the intention applies to calls."""
    return _listed(intention.covered_datacenters) if scope_of(intention) else "all"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(names) or "no datacenter"


def note_groups(client: Client, service: str, groups: Iterable[str]) -> None:
    """Prints the members of groups that the stored intentions for a service name."""
    wanted = set(groups) - {""}
    rows = stored_for(in_primary(client), service) if wanted else []
    members = {row.destination_group: sites_of(row) for row in rows}
    for group in sorted(wanted & members.keys()):
        out(f"The group {group} covers {members[group]}.")


def note_groups_of(client: Client, entry: ConfigEntry) -> None:
    """Prints the members of the groups that a written entry names, if it has intentions."""
    if isinstance(entry, ServiceIntentionsConfigEntry):
        note_groups(client, entry.name, entry.normalize().named_groups())


def note_exceptions(client: Client, changed: Intention, *, is_deleted: bool = False) -> None:
    """Warns if a caller that was denied or deleted may still call the service in some sites."""
    rows = stored_for(in_primary(client), changed.destination_name)
    sides = source_of(changed), destination_of(changed)
    own = next((row for row in rows if (source_of(row), destination_of(row)) == sides), changed)
    is_before = True  # The rows are in the order of precedence.
    for row in rows:
        is_before &= row is not own
        wins = is_before
        if not is_deleted and (source_of(row), row.destination_name) == (
            source_of(own),
            own.destination_name,
        ):  # Between rivals, only the scope counts, and a denial wins a tie.
            wins = scope_of(row).breadth < scope_of(own).breadth
        if wins and row.action != "deny" and _overlaps(own, row):
            action = "delete"
            called = destination_of(row)
            if not is_deleted and _is_broader(row, own):
                action = "create -replace -deny"
                called = destination_of(own)
            arguments = " ".join(map(command_word, (source_of(row), called)))
            verb = "remains" if is_deleted else "outranks it"
            err(
                f"Warning: {shown(source_of(row))} => {shown(destination_of(row))} {verb}, and allows"
                f" calls. To end those, run `proconsul intention {action} {arguments}`."
            )


def _is_broader(first: Intention, second: Intention) -> bool:
    """Returns True if deleting the first would also end calls to sites that the second leaves out."""
    scope = scope_of(second)
    return bool(scope) and scope != scope_of(first) and not first.destination_datacenter


def _overlaps(first: Intention, second: Intention) -> bool:
    """Returns True if both name the same services, and may match the same call."""
    names = {(row.source_peer, row.source_name, row.destination_name) for row in (first, second)}
    origins = {first.source_datacenter, second.source_datacenter} - {"", "@branches"}
    sites = [
        set(row.covered_datacenters or [row.destination_datacenter])
        for row in (first, second)
        if scope_of(row)
    ]
    return len(names) == 1 and len(origins) < 2 and (not sites or bool(set.intersection(*sites)))


def stored_for(client: Client, service: str) -> list[Intention]:
    """Returns the intentions for calls to a service in any site, or none after an error.

    A match would have only those that one datacenter enforces, without their sites.
    """
    with suppress(ApiError):
        return [row for row in client.intention.list() if row.destination_name in (service, "*")]
    return []


def describe_groups(
    primary: Client, before: Mapping[EntryKey, ConfigEntry], after: Mapping[EntryKey, ConfigEntry]
) -> Iterator[str]:
    """Yields the members of the groups in changed intentions, and the calls that changed groups open.

    Both mappings have all config entries. Raises `ApiError`.
    """
    entries = [row for row in after.values() if isinstance(row, kinds.ServiceIntentionsConfigEntry)]
    if not any(entry.named_groups() for entry in entries):
        return
    branches = primary.federation.relays().branches
    sites = {name: name in branches for name in (*primary.catalog.datacenters(), *branches)}
    rows = sorted((row for entry in entries for row in intentions_of(entry)), key=ixn.rank)

    def groups_in(
        stored: Mapping[EntryKey, ConfigEntry],
    ) -> dict[str, kinds.DatacenterGroupConfigEntry]:
        return {
            row.name: row
            for row in stored.values()
            if isinstance(row, kinds.DatacenterGroupConfigEntry)
        }

    covered = with_coverage(rows, groups_in(after).get, sites)
    changed = {entry.name for entry in entries if entry != before.get(key_of(entry))}
    members = {
        row.destination_group: row.covered_datacenters or ()
        for row in covered
        if row.destination_group and row.destination_name in changed
    }
    yield from (f"The group {name} covers {_listed(members[name])}." for name in sorted(members))
    formerly = with_coverage(rows, (groups_in(after) | groups_in(before)).get, sites)
    yield from group_effects(formerly, covered)
