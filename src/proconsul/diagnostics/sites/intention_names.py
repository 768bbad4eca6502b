"""Finds the stored intentions that match nothing, and the denials that do not hold, in the primary."""

import asyncio
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.domain.mesh.called_sites import name_of
from proconsul.domain.mesh.intentions.added_names import names_of
from proconsul.domain.mesh.intentions.dotted_names import DottedName
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention
from proconsul.domain.review.holding import Breach, breaches, describe_breaches
from proconsul.mesh.config_entries.holding import denials_with_sites, rule_set
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.tables import INTENTIONS_TO
from proconsul.util.gocase import go_lower
from proconsul.util.invisible import as_seen, quoted_visibly
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps


class _Suspects(NamedTuple):
    hidden: list[str]
    dotted: list[DottedName]


class IntentionNames:
    """The history asks every 5 s, so this reads only the destinations whose intentions have changed."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._version = -1
        self._suspects: dict[str, _Suspects] = {}
        """By the destination in lower case. It has only those with a suspect."""
        self._denying: set[str] = set()
        """The destinations that have a denial with a site."""
        self._breaches: dict[str, list[Breach]] = {}
        """By the destination of the denial."""
        self._circumstances: object = None
        """What `_breaches` depend on, apart from the intentions."""
        self._reading = asyncio.Lock()

    async def findings(self, reports: Iterable[SiteReport]) -> list[Finding]:
        """`reports` must be those of all sites that respond, since a name may be registered in any."""
        async with self._reading:
            await run_steps(self._read_changes())
        return list(self._findings(reports))

    def _read_changes(self) -> Steps[None]:
        store = self._context.store
        version = store.version
        changed = store.changed_since(self._version, INTENTIONS_TO)
        if changed is None:
            changed = {*self._suspects, *self._denying, *store.intentions.destinations()}
        for name in changed:
            self._suspects[name] = _suspects(store.intentions.to(name).all)
            if not any(self._suspects[name]):
                del self._suspects[name]
            self._denying.discard(name)
            self._breaches.pop(name, None)
            if denials_with_sites(store.intentions.entry(name)):
                self._denying.add(name)
            yield
        yield from self._find_breaches(set(changed))
        self._version = version

    def _find_breaches(self, changed: set[str]) -> Steps[None]:
        """Evaluates the changed destinations, and `*`, whose denials an allow for any service can outrank."""
        context = self._context
        rules = rule_set(context, {})
        circumstances = rules.sites, rules.personal_identities, context.groups.stored()
        outdated = self._denying
        if circumstances == self._circumstances:
            outdated = self._denying & (changed | {WILDCARD}) if changed else set()
        for name in sorted(outdated):
            found = []
            entry = context.store.intentions.entry(name)
            for source in {go_lower(row.name) for row in denials_with_sites(entry).values()}:
                for rule in rules.between(source, name):
                    if rule.names_site and rule.denies_everything:
                        found += yield from breaches(rules, rule)
            self._breaches[name] = found
        self._circumstances = circumstances

    def _findings(self, reports: Iterable[SiteReport]) -> Iterator[Finding]:
        context = self._context
        if hidden := sorted({name for row in self._suspects.values() for name in row.hidden}):
            reason = (
                f"the intentions for {some_names(list(map(quoted_visibly, hidden)))} match nothing,"
                " because of a space at one end or an invisible character"
            )
            yield health.INTENTION_PADDED.found(reason, datacenter=context.datacenter)
        if found := [row for name in sorted(self._breaches) for row in self._breaches[name]]:
            needed = some_names(list(dict.fromkeys(name_of(row.needed) for row in found)))
            reason = f"the allow {describe_breaches(found)}, which also needs the denial {needed}"
            yield health.DENIAL_OUTRANKED.found(reason, datacenter=context.datacenter)
        if dotted := self._unregistered(reports):
            reason = (
                f"the intentions for {some_names([quoted_visibly(name) for name in dotted])} match"
                " nothing, because no service has such a name, and an intention reads no site in it"
            )
            yield health.INTENTION_DOTTED.found(reason, datacenter=context.datacenter)

    def _unregistered(self, reports: Iterable[SiteReport]) -> list[str]:
        groups = self._context.groups
        names = {
            go_lower(name.text): name.text
            for row in self._suspects.values()
            for name in row.dotted
            if name.means_place(groups.datacenters(), is_group=groups.find(name.site) is not None)
            and not self._context.store.catalog.has_service(name.text)
        }
        for report in reports if names else ():
            for name in (*(report.serving or ()), *(go_lower(row.name) for row in report.down)):
                names.pop(name, None)
        return sorted(names.values())


def _suspects(intentions: Iterable[Intention]) -> _Suspects:
    """A peer's service is not in our catalogs, so its name may have any dots."""
    names = set[str]()
    ours = set[str]()
    for row in intentions:
        names.update(names_of(row))
        ours.update((row.destination_name, "" if row.source_peer else row.source_name))
    hidden = sorted(name for name in names if as_seen(name) != name)
    return _Suspects(hidden, list(filter(None, map(DottedName.parse, ours))))
