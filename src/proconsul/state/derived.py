"""Saves the derived data that depend on the order of commands, so that a restore is exact.

Consul derives them anew in each restore. Later commands read them, so its replicas can drift apart. Our
snapshots have them in additional records of the type `CHUNKING_STATE`. Consul reads these as empty, and the
real record follows.

See docs/design/consensus.md.
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from proconsul.domain.base import GoStruct, encode
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.state import gateways
from proconsul.state.catalog.checks import restore_check
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower
from proconsul.util.steps import ROWS_PER_STEP, batched


class _StaleChecks(GoStruct, frozen=True, gc=False):
    """Checks that were last written when their instance had this name and these tags."""

    peer: str = ""
    node: str = ""
    check_ids: list[str] | None = None
    service_name: str = ""
    service_tags: list[str] | None = None


class _Spellings(GoStruct, frozen=True, gc=False):
    """The node's name by service ID, as in `Tables.node_spellings`."""

    peer: str = ""
    node: str = ""
    names: dict[str, str] | None = None


class _Derived(GoStruct, frozen=True, gc=False):
    stale_checks: _StaleChecks | None = None
    spellings: _Spellings | None = None
    gateway_services: list[GatewayService] | None = None


class _Record(GoStruct, frozen=True, gc=False):
    derived: _Derived | None = None


class DerivedRows:
    """Collects the derived data of a state while its snapshot is written."""

    def __init__(self, t: Tables) -> None:
        self._spellings = {
            (peer, node): names.copy()
            for peer, catalog in (("", t), *t.imported.items())
            for node, names in catalog.node_spellings.items()
        }
        self._links = t.gateway_services.copy()
        self._has_gateways = any(kind in gateways.KINDS for kind, _ in t.config_entries)
        self._found: list[_Derived] = []

    def note_node(
        self,
        peer: str,
        name: str,
        services: Mapping[str, NodeService],
        checks: Mapping[str, HealthCheck],
    ) -> None:
        """Notes where a restore would derive something else for the rows of a node."""
        peer = go_lower(peer)
        node = go_lower(name)
        names = self._spellings.get((peer, node), {})
        if any(names.get(key, node) != name for key in services):
            self._found.append(_Derived(spellings=_Spellings(peer, node, names)))
        # Many checks can share one long list of tags, which must not be repeated for each.
        stale: dict[tuple[str, int], list[str]] = {}
        for key, check in checks.items():
            service = services.get(go_lower(check.service_id)) if check.service_id else None
            copied = check.service_name, check.service_tags
            if service is not None and copied != (service.service, service.tags):
                stale.setdefault((check.service_name, id(check.service_tags)), []).append(key)
        for keys in sorted(map(sorted, stale.values())):
            first = checks[keys[0]]
            group = _StaleChecks(
                peer=peer,
                node=node,
                check_ids=keys,
                service_name=first.service_name,
                service_tags=first.service_tags,
            )
            self._found.append(_Derived(stale_checks=group))

    def records(self) -> Iterator[tuple[MessageType, bytes]]:
        """Yields the records. They must follow those of all nodes."""
        if self._has_gateways:
            links = [self._links[key] for key in sorted(self._links)]
            batches = list(batched(links, ROWS_PER_STEP)) or [[]]
            self._found += (_Derived(gateway_services=batch) for batch in batches)
        for derived in self._found:
            yield MessageType.CHUNKING_STATE, encode(_Record(derived))


def restore(tx: Transaction, bodies: Iterable[memoryview]) -> None:
    """Replaces what a restore has derived by the content of these records. Raises `WireError`."""
    batches: list[list[GatewayService]] = []
    for body in bodies:
        derived = decode_large(body, _Record).derived or _Derived()
        if stale := derived.stale_checks:
            _restore_checks(tx.for_peer(stale.peer), stale)
        if spellings := derived.spellings:
            table = tx.for_peer(spellings.peer).t.node_spellings
            if spellings.names:
                tx.put(table, spellings.node, spellings.names)
            elif spellings.node in table:
                tx.remove(table, spellings.node)
        if derived.gateway_services is not None:
            batches.append(derived.gateway_services)
    if batches:
        gateways.restore(tx, (row for batch in batches for row in batch))


def _restore_checks(tx: Transaction, stale: _StaleChecks) -> None:
    for check_id in stale.check_ids or ():
        if check := tx.t.check(stale.node, check_id):
            row = replace(check, service_name=stale.service_name, service_tags=stale.service_tags)
            restore_check(tx, check, row)
