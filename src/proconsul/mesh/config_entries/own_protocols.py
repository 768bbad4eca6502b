"""Decides which entries of a branch's own `services add -protocol` outlast a round of replication.

The centre does not know them, so it accepts entries that contradict them. The centre's entries then win.
"""

from collections.abc import Sequence

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key, key_of
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.state import config_graph
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables


def overridden(
    own: Sequence[c.ConfigEntry], central: Sequence[c.ConfigEntry]
) -> dict[str, c.ConfigEntry]:
    """Returns the services whose own entry has to go, each with the central entry that requires it."""
    tables = Tables()
    stored = tables.config_entries
    for entry in (*own, *central):
        stored[key_of(entry)] = entry
    chains = ChainEntries.of(lambda kind, name: stored.get(entry_key(kind, name)))
    causes = {row.name: stored[key_of(row)] for row in own if stored[key_of(row)] is not row}
    names = {entry.name for entry in own}
    links = [
        (row, names & _services(row, chains)) for row in central if row.kind in c.LINKING_KINDS
    ]
    count = -1
    while count != len(causes):  # The loss of one protocol can break another chain.
        count = len(causes)
        for entry, services in links:
            if (kept := services.difference(causes)) and not _fits(tables, entry):
                for name in kept:
                    causes[name] = entry
                    del stored[entry_key(c.SERVICE_DEFAULTS, name)]
    return causes


def override_warning(service: str, cause: c.ConfigEntry) -> str:
    """Returns the line for the log about one result of `overridden`."""
    return (
        f"the centre's {cause.kind}/{cause.name} overrides the -protocol of {service}. To change that,"
        " write its service-defaults at the centre"
    )


def _services(entry: c.ConfigEntry, chains: ChainEntries) -> set[str]:
    """Returns the services whose protocols matter to the entry, in lower case."""
    starts = {entry.name, *entry.related_services()}
    reached = starts.union(*(config_graph.loaded_resolvers(name, chains) for name in starts))
    return {name.lower() for name in reached}


def _fits(tables: Tables, entry: c.ConfigEntry) -> bool:
    try:
        config_graph.check(tables, entry.kind, entry.name, entry)
    except StateError:
        return False
    return True
