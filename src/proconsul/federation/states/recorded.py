"""The gateways in the membership record, and how they rank against federation states.

Envoy and Consul route by federation states, which travel only through the primary. The record carries the
same states on any path, so it can repair the route to the primary itself. Of two versions, the later counts.
"""

from proconsul.domain.base import decode, raw_time
from proconsul.domain.federation.branch_gateways import state_of_branch
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.states import FederationState
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX
from proconsul.server.context import ServerContext
from proconsul.state.store import Store
from proconsul.util.errors import WireError

AHEAD_NS_MAX = 100 * 365 * 24 * 3600 * 10**9
"""Later versions are ignored, so that a datacenter can always supersede a wrong one."""


def recorded_state(record: Membership, datacenter: str) -> FederationState | None:
    """Returns the gateways that the record has for a datacenter's present incarnation."""
    row = record.datacenter(datacenter)
    if row is None or not row.gateways:
        return None
    state = decode(row.gateways, FederationState)
    if not record.roles.is_branch(datacenter):
        return state
    return state_of_branch(
        FederationState(datacenter, state.mesh_gateways, raw_time(row.version_ns))
    )


def is_plausible(row: Datacenter, now_ns: int) -> bool:
    """Returns True if a row from another server can be stored, and describes only its own datacenter."""
    if row.version_ns > now_ns + AHEAD_NS_MAX or len(row.gateways) > LARGE_REQUEST_BYTES_MAX // 2:
        return False
    if not row.gateways:
        return True
    try:
        state = decode(row.gateways, FederationState)
        return (state.datacenter, state.updated_at_ns) == (row.name, row.version_ns)
    except WireError:
        return False


def is_outdated(record: Membership, state: FederationState) -> bool:
    """Returns True if the record has later gateways of this datacenter."""
    row = record.datacenter(state.datacenter)
    return bool(row and row.gateways and row.version_ns > state.updated_at_ns)


def is_permanent(context: ServerContext, datacenter: str) -> bool:
    """Returns True if only a removal deletes its state. Without the managed CA, gossip also does."""
    row = context.membership.current.datacenter(datacenter)
    return context.config.agent_ca.enabled and row is not None


def newer_states(record: Membership, store: Store, *, with_missing: bool) -> list[FederationState]:
    """Returns the record's states that supersede those in the store."""
    found = []
    for name in sorted(record.datacenters):
        stored = store.federation.get(name).value
        if is_outdated(record, stored) if stored else with_missing:
            found.append(recorded_state(record, name))
    return [state for state in found if state is not None]


def removed_state(record: Membership, store: Store, own: str) -> FederationState | None:
    """Returns a state that the store still has of a removed datacenter other than `own`."""
    stored = (store.federation.get(name).value for name in sorted(record.roles.removed - {own}))
    return next(filter(None, stored), None)
