"""Checks the final state of a transaction on a copy of the entries, for the leader and for `config diff`."""

from collections.abc import Iterator, Mapping

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.mesh.discovery_chain.graph import ChainTooLargeError
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.mesh.config_entries import admission
from proconsul.mesh.config_entries.extensions import check_guarded_protocol
from proconsul.mesh.config_entries.intentions import check_fit
from proconsul.mesh.config_entries.route_conflicts import check_route_conflicts
from proconsul.state import final_state
from proconsul.state.config_graph import place_entry
from proconsul.state.final_state import Misfit
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion


def try_changes(
    stored: Mapping[EntryKey, c.ConfigEntry],
    changes: Mapping[EntryKey, c.ConfigEntry | None],
    metadata: Mapping[str, SystemMetadataEntry],
) -> list[Misfit]:
    """Returns why the servers refuse these changes together. It uses no shared state, so a thread may run it.

    Each new entry must be valid by itself, and None is a deletion. `metadata` selects the rule set.
    Without it, the rules are the more lenient ones of Consul 1.8.
    """
    store = Store()
    store.tables.rows[MessageType.SYSTEM_METADATA] = dict(metadata)
    for key, entry in {**stored, **changes}.items():
        place_entry(store.tables, key, entry)
    replaced = {key: stored.get(key) for key in changes}
    try:
        _check_costs(store, replaced)
    except ChainTooLargeError as error:
        return [Misfit(next(iter(changes)), str(error))]
    misfits = list(final_state.misfits(store.tables, replaced))
    return misfits or list(_refusals_of_leader(store, stored, replaced))


def _check_costs(store: Store, replaced: Mapping[EntryKey, c.ConfigEntry | None]) -> None:
    compiled = final_state.affected_chains(store.tables, replaced).services.keys()
    changed = (name for kind, name in replaced if kind in admission.OF_SERVICES)
    indirect = set(store.config_entries.leading_to(*changed)) - compiled
    entries = ChainEntries.of(store.config_entries.find)
    run_to_completion(admission.check_costs(entries, compiled, indirect, "this change"))


def _refusals_of_leader(
    store: Store,
    stored: Mapping[EntryKey, c.ConfigEntry],
    replaced: Mapping[EntryKey, c.ConfigEntry | None],
) -> Iterator[Misfit]:
    """Runs the checks that only a leader makes of a single change, each beside all other changes."""
    for key, old in replaced.items():
        try:
            if (entry := store.tables.config_entries.get(key)) is None:
                check_fit(store, make(key[0], old.name if old else key[1]))
                continue
            check_fit(store, entry)
            check_guarded_protocol(store, entry)
            admission.check_ingress_policy(store, entry)
            admission.check_among_others(store, entry)
            check_route_conflicts(stored, store.tables.config_entries, key)
        except ProconsulError as error:
            yield Misfit(key, str(error))
