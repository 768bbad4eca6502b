"""Tries the changes of a review on the leader's state, and collects the remarks."""

from collections.abc import Iterator
from copy import replace

from msgspec import UNSET

from proconsul.acl.filtering import require
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.review.devices import removal_remarks, unserved_remarks
from proconsul.diagnostics.review.edge import edge_remarks
from proconsul.diagnostics.review.names import (
    AddedName,
    backend_remarks,
    export_remarks,
    names_in_entry,
    names_in_intention,
    peer_remarks,
    review_names,
)
from proconsul.diagnostics.review.protocols import protocol_remarks
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.branch_config.withheld import write_warning
from proconsul.domain.errors import AccessDeniedError, DomainError
from proconsul.domain.mesh.called_sites import name_of
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.transaction import TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.added_names import hidden_in_intention
from proconsul.domain.mesh.intentions.entries import has_sites_of, intention_of
from proconsul.domain.review.effects import effects
from proconsul.domain.review.types import (
    BRANCHES,
    UNMATCHED,
    Remark,
    Review,
    ReviewRequest,
    unknown_sites_warning,
)
from proconsul.mesh.config_entries.changes import check_final_state, rechecked, validated
from proconsul.mesh.config_entries.destinations import checked_source, whole_policy, with_source
from proconsul.mesh.config_entries.holding import denials_with_sites, require_holding, rule_set
from proconsul.mesh.config_entries.intentions import require_kind
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, refuse
from proconsul.server.sites.groups import naming_group
from proconsul.util.gocase import go_lower


async def review(context: ServerContext, request: ReviewRequest, authorizer: Authorizer) -> Review:
    """Raises `PermissionDeniedError` unless the caller may make the changes."""
    reads_all = authorizer.reads_all("intention", "service") and authorizer.operator_read()
    is_reader = request.is_preview and reads_all and authorizer.mesh_read()
    trial = _Trial(context, EVERYTHING if is_reader else authorizer)
    try:
        await trial.change_entries(request.entry_changes())
        for change in request.intentions:
            await trial.change_intention(change.op, change.intention or ixn.Intention())
    except AccessDeniedError:
        raise
    except (DomainError, ConfigEntryError) as error:
        return Review(str(error), is_enforced=True)
    client = InventoryClient(context.call, request.token)
    of_names = await review_names(context, client, authorizer, trial.names)
    if of_names.refusal:
        return of_names
    rules = rule_set(context, {}), rule_set(context, trial.changed)
    readable = filter(authorizer.intention_read, trial.services())
    remarks = (
        *await run_steps(effects(*rules, map(go_lower, readable))),
        *trial.remarks,
        *of_names.remarks,
        *await backend_remarks(context, client, authorizer, trial.changed),
        *export_remarks(context, authorizer, trial.changed),
        *await peer_remarks(context, client, authorizer, trial.changed),
        *trial.remarks_on_sites(),
        *trial.remarks_on_devices(),
        *await run_steps(
            edge_remarks(context.store, trial.changed, context.datacenter, authorizer)
        ),
        *await protocol_remarks(context, client, authorizer, trial.changed),
    )
    return Review(remarks=remarks)


class _Trial:
    """The entries as they would be after the changes so far. Its methods raise what the writes would."""

    def __init__(self, context: ServerContext, authorizer: Authorizer) -> None:
        self._context = context
        self._authorizer = authorizer
        self._written: list[c.ConfigEntry] = []
        self.changed: dict[EntryKey, c.ConfigEntry | None] = {}
        self.names: list[AddedName] = []
        self.remarks: list[Remark] = []

    async def change_entries(self, given: tuple[TransactionChange, ...]) -> None:
        context = self._context
        changes = []
        for unchecked in given:
            change = await validated(context, unchecked, self._authorizer)
            change = rechecked(context, change, self._authorizer)
            changes.append(change)
            self.changed[change.key] = change.entry
            if change.entry:
                require_kind(context, change.kind)
                self._written.append(change.entry)
                stored = context.store.config_entries.find(change.kind, change.name)
                self.names += names_in_entry(change.entry, stored)
        if changes:
            await check_final_state(context, changes)

    async def change_intention(self, op: str, given: ixn.Intention) -> None:
        """Rows are tried as sources, which decide in the same way."""
        context = self._context
        plain = ixn.with_only_sites(replace(given, source_peer=UNSET))
        new = ixn.completed(replace(plain, source_peer=given.source_peer))
        old = self._existing(op, new)
        if op == ixn.DELETE and old is None:  # Its name may be the mistake.
            self.names += names_in_intention(new, None)
            self.remarks.append(Remark(UNMATCHED, f"There is no intention {name_of(new)}.", True))
            return
        added = []
        if op != ixn.DELETE:
            if not new.permissions:
                ixn.validate(new)
            refuse(hidden_in_intention(new, old))
            added.append(await checked_source(context, replace(new, id="")))
            self.names += names_in_intention(new, old)
        name = (old or new).destination_name
        key = entry_key(c.SERVICE_INTENTIONS, name)
        entry = with_source(context, self._entry(name), replace(old or new, id=""), added)
        written = entry.with_sources(added)
        context.groups.check_entries(self.changed | {key: written})
        if denials_with_sites(written):
            await require_holding(context, self.changed | {key: entry})
        self.changed[key] = entry
        self._written.append(written)
        await checkpoint()

    def _existing(self, op: str, new: ixn.Intention) -> ixn.Intention | None:
        """Returns the intention that a change replaces, by its ID or else by its sides."""
        if new.id:
            if (old := self._context.store.intentions.find(new.id).value) is None:
                raise RequestError("there is no intention with this ID")
            require(ixn.can_write(old, self._authorizer), "intention:write")
            if op != ixn.DELETE and new.destination_name != old.destination_name:
                raise RequestError("an intention cannot get another destination: create a new one")
            return old
        require(ixn.can_write(new, self._authorizer), "intention:write")
        entry = self._entry(new.destination_name)
        if entry.name != new.destination_name:  # The permission is only for the given spelling.
            return None
        for source in entry.sources or ():
            if has_sites_of(source, new) and go_lower(source.name) == go_lower(new.source_name):
                if op == ixn.CREATE:
                    raise RequestError("This intention exists already. Replace or delete it.")
                if op != ixn.DELETE or source.name == new.source_name:
                    return intention_of(entry, source)
        return None

    def _entry(self, name: str) -> c.ServiceIntentionsConfigEntry:
        key = entry_key(c.SERVICE_INTENTIONS, name)
        entry = self.changed[key] if key in self.changed else whole_policy(self._context, name)
        if isinstance(entry, c.ServiceIntentionsConfigEntry):
            return entry
        return c.ServiceIntentionsConfigEntry(name=name)

    def services(self) -> list[str]:
        """Returns the services whose intentions change, or name a group that does."""
        stored = self._context.store.tables.intention_entries
        names = set[str]()
        for (kind, name), entry in self.changed.items():
            if kind == c.SERVICE_INTENTIONS:
                names.add((entry or whole_policy(self._context, name)).name)
            elif kind == c.DATACENTER_GROUP:
                names.update(naming_group(name, stored()))
        return sorted(names)

    def remarks_on_devices(self) -> Iterator[Remark]:
        """An unknown site has its warning from `remarks_on_sites`."""
        context = self._context
        for (kind, site), written in self.changed.items():
            if kind != c.DEVICES:
                continue
            empty = c.DevicesConfigEntry(name=site)
            entry = written if isinstance(written, c.DevicesConfigEntry) else empty
            yield from removal_remarks(context.store.config_entries.devices(site), entry)
            if site in self._known_sites():
                yield from unserved_remarks(context.membership.current, entry)

    def _known_sites(self) -> set[str]:
        topology = self._context.membership.roles.topology
        return {*self._context.groups.sites(), *topology.spokes, *topology.relays}

    def remarks_on_sites(self) -> list[Remark]:
        """Warns of datacenters that are unknown, and of what branches would not get."""
        roles = self._context.membership.roles
        known = self._known_sites()
        remarks = []
        for entry in self._written:
            title = f"{entry.KIND}/{entry.name}: " if len(self._written) > 1 else ""
            warnings = {
                UNMATCHED: unknown_sites_warning(entry, known),
                BRANCHES: write_warning(entry, roles.branches),
            }
            remarks += [Remark(kind, title + text, True) for kind, text in warnings.items() if text]
        return remarks
