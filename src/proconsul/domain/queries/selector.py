"""Decides which instances a prepared query selects. It reads no state."""

from proconsul.domain.catalog.matching import has_meta
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.domain.queries.types import ServiceQuery
from proconsul.util.gocase import go_lower


class Selector:
    """Filters instances for one query. The time for each does not depend on the size of the query."""

    __slots__ = ("_excluded", "_ignored", "_query", "_required")

    def __init__(self, query: ServiceQuery) -> None:
        self._query = query
        self._ignored = set(query.ignore_check_ids or ())
        tags = [go_lower(tag) for tag in query.tags or ()]
        self._required = {tag for tag in tags if not tag.startswith("!")}
        self._excluded = {tag[1:] for tag in tags if tag.startswith("!")}

    def selects(self, row: CheckServiceNode) -> bool:
        """Returns True if the instance is healthy enough, and has the metadata and the tags.

        It must have no tag that the query names with `!`. The case of letters does not matter in tags.
        """
        query = self._query
        if not self._is_healthy(row):
            return False
        if query.node_meta and not has_meta(row.node.meta, query.node_meta):
            return False
        if query.service_meta and not has_meta(row.service.meta, query.service_meta):
            return False
        if not query.tags:
            return True
        own = set(map(go_lower, row.service.tags or ()))
        return self._required <= own and own.isdisjoint(self._excluded)

    def without_failing_gateways(
        self, rows: list[CheckServiceNode], behind: list[CheckServiceNode]
    ) -> list[CheckServiceNode]:
        """Drops the terminating gateways of `rows` if no instance `behind` them is healthy.

        They stay if the query has no alternative, neither another proxy nor a failover.
        """
        others = [row for row in rows if not is_terminating(row)]
        failover = self._query.failover
        has_alternative = others or failover.nearest_n > 0 or failover.named
        return others if has_alternative and not any(map(self._is_healthy, behind)) else rows

    def _is_healthy(self, row: CheckServiceNode) -> bool:
        only_passing = self._query.only_passing
        for check in row.checks or ():
            fails = check.status == "critical" or (only_passing and check.status != "passing")
            if fails and check.check_id not in self._ignored:
                return False
        return not is_outbound_only(row.service.meta)
