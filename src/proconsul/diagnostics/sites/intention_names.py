"""Finds the stored intentions that match nothing because of their names. Only the primary reports them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.domain.mesh.intentions.added_names import names_of
from proconsul.domain.mesh.intentions.dotted_names import DottedName
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.util.gocase import go_lower
from proconsul.util.invisible import as_seen, quoted_visibly
from proconsul.util.listing import some_names


class _Suspects(NamedTuple):
    hidden: list[str]
    dotted: list[DottedName]


class IntentionNames:
    """The history asks every 5 s, so this reads the intentions again only when they have changed."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._version: object = None
        self._suspects = _Suspects([], [])

    async def findings(self, reports: Iterable[SiteReport]) -> list[Finding]:
        """`reports` must be those of all sites that respond, since a name may be registered in any."""
        store = self._context.store
        version = id(store.tables), store.intentions.version().index
        if version != self._version:
            rows = (await run_steps(store.intentions.all())).value.all
            self._suspects = await compute(_suspects, rows)
            self._version = version
        return list(self._findings(reports))

    def _findings(self, reports: Iterable[SiteReport]) -> Iterator[Finding]:
        context = self._context
        if hidden := self._suspects.hidden:
            reason = (
                f"the intentions for {some_names(list(map(quoted_visibly, hidden)))} match nothing,"
                " because of a space at one end or an invisible character"
            )
            yield health.INTENTION_PADDED.found(reason, datacenter=context.datacenter)
        if dotted := self._unregistered(reports):
            reason = (
                f"the intentions for {some_names([quoted_visibly(name) for name in dotted])} match"
                " nothing, because no service has such a name, and a dot names no site there"
            )
            yield health.INTENTION_DOTTED.found(reason, datacenter=context.datacenter)

    def _unregistered(self, reports: Iterable[SiteReport]) -> list[str]:
        groups = self._context.groups
        names = {
            go_lower(name.text): name.text
            for name in self._suspects.dotted
            if (name.site in groups.datacenters() or groups.find(name.site))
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
