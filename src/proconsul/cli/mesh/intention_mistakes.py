"""Refuses the names with which an intention would match nothing, such as `SERVICE.SITE`.

The API accepts that one, as Consul's does.
"""

from collections.abc import Iterable

from proconsul.cli.mesh.intention_names import Finder, destination_of, source_of
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiError, Client
from proconsul.client.models import Intention, ServiceIntentionsConfigEntry
from proconsul.util.command_errors import CommandError
from proconsul.util.invisible import hidden_characters
from proconsul.util.printable import printable
lazy from proconsul.domain.mesh.config_entries import kinds
lazy from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
lazy from proconsul.domain.mesh.intentions.added_names import added_destination, added_sources

_NAMES_PER_REQUEST = 32
_NOT_FOUND = 404


def refuse_mistakes(
    client: Client, sources: Iterable[str], destinations: Iterable[str], *, in_entry: bool = False
) -> None:
    """Raises `CommandError` with the right spelling if a name ends in a site, but belongs to no service."""
    sides = {"source": sources, "destination": destinations}
    dotted = sorted({(side, name) for side in sides for name in sides[side] if "." in name})
    for at in range(0, len(dotted), _NAMES_PER_REQUEST):
        batch = dotted[at : at + _NAMES_PER_REQUEST]
        try:
            mistakes = client.intention.mistakes(
                source=[name for side, name in batch if side == "source"],
                destination=[name for side, name in batch if side == "destination"],
                entry=in_entry,
            )
        except ApiError as error:
            if error.status == _NOT_FOUND:  # The agent is Consul.
                return
            raise
        if mistakes:
            raise CommandError("\n".join(printable(row.reason) for row in mistakes))


def refuse_mistakes_in_rule(
    client: Client, intention: Intention, *, unless_stored: bool = True
) -> None:
    """Checks both sides. By default a stored intention passes, so that it can be replaced and deleted."""
    source = "" if intention.source_peer else intention.source_name
    destination = intention.destination_name
    hidden = hidden_characters(intention.source_name) or hidden_characters(destination)
    if not (hidden or "." in source + destination):
        return
    sides = source_of(intention), destination_of(intention)
    if unless_stored and Finder(in_primary(client)).find(*sides):
        return
    if hidden:
        raise CommandError(f"Error: {hidden.reason}")
    refuse_mistakes(client, [source], [destination])


def refuse_mistakes_in_write(client: Client, entry: ConfigEntry) -> None:
    """Checks an entry of any kind that is about to replace the stored one."""
    if not isinstance(entry, kinds.ServiceIntentionsConfigEntry):
        return
    if any("." in row.name for row in (entry, *(entry.sources or ()))):
        found = in_primary(client).config.get(entry.KIND, entry.name) or {}
        sources = [
            kinds.SourceIntention(row.name, peer=row.peer)
            for row in ServiceIntentionsConfigEntry.from_raw(found).sources
        ]
        stored = kinds.ServiceIntentionsConfigEntry(name=found.get("Name", ""), sources=sources)
        refuse_mistakes_in_entries(client, [(entry, stored)])


def refuse_mistakes_in_entries(
    client: Client, changes: Iterable[tuple[ConfigEntry, ConfigEntry | None]]
) -> None:
    """Checks the names that each new entry adds to its stored version. A peer's names are not ours."""
    pairs = list(changes)
    sources = (row.name for pair in pairs for row in added_sources(*pair) if not row.peer)
    refuse_mistakes(client, sources, (added_destination(*pair) for pair in pairs), in_entry=True)
