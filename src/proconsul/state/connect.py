"""The certificate authority's state (`agent/consul/state/connect_ca.go`)."""

from collections.abc import Callable

from msgspec.structs import replace

from proconsul.domain.mesh.ca import types as domain
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.domain.mesh.ca.types import CAConfiguration, CAConsulProviderState, CARequest, CARoot
from proconsul.state import records
from proconsul.state.errors import MISSING_CA_ROOT_ID, StateError
from proconsul.state.keys import require_key
from proconsul.state.tables import (
    CA_CONFIG,
    CA_PROVIDER,
    CA_PROVIDER_SERIAL,
    CA_ROOTS,
    Tables,
    successor,
)
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry

_ONLY = ""


def apply(tx: Transaction, request: CARequest) -> bool | int | None:
    """Applies an operation of the CA. As in Consul, returns whether it happened, or the serial number."""
    config = request.config or CAConfiguration()
    state = request.provider_state
    match request.op:
        case domain.CA_SET_CONFIG:
            if config.modify_index:
                return check_and_set_config(tx, config.modify_index, config, tx.index)
            set_config(tx, config, tx.index)
            return None
        case domain.CA_SET_ROOTS:
            return set_roots(tx, request.index, request.roots or [])
        case domain.CA_SET_PROVIDER_STATE:
            set_provider_state(tx, state or CAConsulProviderState())
            return True
        case domain.CA_DELETE_PROVIDER_STATE:
            delete_provider_state(tx, state.id if state else "")
            return True
        case domain.CA_SET_ROOTS_AND_CONFIG:
            has_roots = set_roots(tx, request.index, request.roots or [])
            if tx.t.rules.indexes_all_ca_changes:
                # Consul 1.16 goes on even if the roots were stale.
                return check_and_set_config(tx, config.modify_index, config, tx.index) and has_roots
            if not has_roots:
                return False
            # Consul 1.8 commits the roots before it looks at the configuration, and gives the
            # latter the next index: to stay identical, so do we.
            return check_and_set_config(tx, config.modify_index, config, tx.index + 1)
        case domain.CA_INCREMENT_PROVIDER_SERIAL:
            return increment_serial(tx)
        case _:
            raise StateError(f"Invalid CA operation '{request.op}'")


def adopt_current_rules(tx: Transaction) -> None:
    """Takes back the index that the rules of Consul 1.8 have added to the configuration.

    A new cluster of Consul 1.16 creates its CA before it sets the flag that selects its rules here.
    """
    row = tx.t.ca_config.get(_ONLY)
    index = tx.t.max_index(CA_ROOTS)
    if row is not None and index and row.modify_index == index + 1:
        row = replace(row, create_index=min(row.create_index, index), modify_index=index)
        tx.put(tx.t.ca_config, _ONLY, row)


def set_config(tx: Transaction, config: CAConfiguration, index: int) -> None:
    """Write the configuration; a missing cluster ID is inherited."""
    existing = tx.t.ca_config.get(_ONLY)
    row = replace(
        config,
        cluster_id=config.cluster_id or (existing.cluster_id if existing else ""),
        create_index=existing.create_index if existing else index,
        modify_index=index,
    )
    tx.put(tx.t.ca_config, _ONLY, row)
    tx.touch(CA_CONFIG)
    if existing is not None and existing.cluster_id != row.cluster_id:
        tx.raise_local(CA_CONFIG)


def check_and_set_config(
    tx: Transaction, expected: int, config: CAConfiguration, index: int
) -> bool:
    existing = tx.t.ca_config.get(_ONLY)
    if expected != (existing.modify_index if existing else 0):
        return False
    set_config(tx, config, index)
    return True


def restore_config(tx: Transaction, row: CAConfiguration) -> None:
    if row.provider:  # Consul 1.3 could store an empty one
        tx.put(tx.t.ca_config, _ONLY, row)


def set_roots(tx: Transaction, expected: int, roots: list[CARoot]) -> bool:
    """Replace all roots if the table's index is `expected`. Exactly one must be active."""
    if sum(root.active for root in roots) != 1:
        raise StateError("there must be exactly one active CA")
    if tx.t.max_index(CA_ROOTS) != expected:
        return False
    old = dict(tx.t.ca_roots)
    for root in roots:
        if not root.id:
            raise StateError(MISSING_CA_ROOT_ID)
    for key in old:
        tx.remove(tx.t.ca_roots, key)
    for root in roots:
        insert_root(tx, tx.stamp(root, old.get(root.id)))
    tx.bump(CA_ROOTS)
    return True


def insert_root(tx: Transaction, row: CARoot) -> None:
    """Put a finished row; the caller sets the table's index."""
    row = replace(
        row,
        raw_not_before=row.raw_not_before.copy(),
        raw_not_after=row.raw_not_after.copy(),
        raw_rotated_out_at=row.raw_rotated_out_at.copy(),
    )
    tx.put(tx.t.ca_roots, row.id, row)
    tx.touch(CA_ROOTS)


def set_provider_state(tx: Transaction, state: CAConsulProviderState) -> None:
    require_key(state.id, "built-in CA state")
    existing = tx.t.ca_provider_states.get(state.id) or tx.t.portable_records.get(state.id)
    insert_provider_state(tx, tx.stamp(state, existing))
    tx.bump(CA_PROVIDER)


def insert_provider_state(tx: Transaction, row: CAConsulProviderState) -> None:
    """Stores a provider's state, or the record that arrives in its form. The caller sets the index."""
    if not records.insert(tx, row):
        tx.put(tx.t.ca_provider_states, row.id, row)


def delete_provider_state(tx: Transaction, state_id: str) -> None:
    if state_id in tx.t.ca_provider_states:
        tx.remove(tx.t.ca_provider_states, state_id)
    elif state_id in tx.t.portable_records:
        tx.remove(tx.t.portable_records, state_id)
    else:
        return
    if tx.t.rules.indexes_all_ca_changes:
        tx.bump(CA_PROVIDER)


def increment_serial(tx: Transaction) -> int:
    """The next serial number of the built-in provider."""
    last = tx.t.index.get(CA_PROVIDER_SERIAL)
    following = successor(tx.t.max_index(CA_PROVIDER) if last is None else last)
    tx.bump(CA_PROVIDER_SERIAL, following)
    return following


class ConnectQueries:
    """Reads of the CA's state."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def roots(self) -> QueryResult[list[CARoot]]:
        """All roots, by ID."""
        t = self._tables()
        rows = [t.ca_roots[key] for key in sorted(t.ca_roots)]
        return QueryResult(max(t.max_index(CA_ROOTS), 1), rows, Watch(self._watches, (CA_ROOTS,)))

    @property
    def roots_index(self) -> int:
        """The index that `set_roots` must expect; 0 before the first roots."""
        return self._tables().max_index(CA_ROOTS)

    @property
    def trust_domain(self) -> str:
        """The trust domain of our mesh, or "" before the CA is configured."""
        config = self.config().value
        return SigningId(config.cluster_id).host if config else ""

    @property
    def trust_domain_index(self) -> int:
        """The local index at which the cluster ID last changed.

        The configuration's own index may be ahead of the log (see `apply`), and would hide the next write.
        """
        return self._watches.local_index(CA_CONFIG)

    def active_root(self) -> QueryResult[CARoot | None]:
        index, rows, watch = self.roots()
        return QueryResult(index, next((row for row in rows if row.active), None), watch)

    def config(self) -> QueryResult[CAConfiguration | None]:
        row = self._tables().ca_config.get(_ONLY)
        return QueryResult(row.modify_index if row else 1, row, Watch(self._watches, (CA_CONFIG,)))

    def roots_and_config(self) -> QueryResult[tuple[list[CARoot], CAConfiguration | None]]:
        """Both, with a watch on both. The trust domain contains the cluster ID of the configuration."""
        roots = self.roots()
        config = self.config()
        created = config.value.create_index if config.value else 0
        return QueryResult(
            max(roots.index, created, self.trust_domain_index),
            (roots.value, config.value),
            roots.watch.merged(config.watch),
        )

    def provider_state(self, state_id: str) -> CAConsulProviderState | None:
        """A secret of the servers: never answer a request with it."""
        return self._tables().ca_provider_states.get(state_id)

    def signing_states(self) -> list[CAConsulProviderState]:
        """The provider states that have a key and its certificate. They are secrets, too."""
        states = self._tables().ca_provider_states.values()
        return [state for state in states if state.private_key and state.root_cert]

    def signing_state(self, root: CARoot) -> CAConsulProviderState | None:
        """The state that holds this root's own key, and not that of an intermediate below it."""
        states = (state for state in self.signing_states() if not state.intermediate_cert)
        return next((state for state in states if state.root_in([root])), None)
