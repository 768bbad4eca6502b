"""Decides what the leader has to write to the catalog for a member of the LAN pool.

This follows `handleAliveMember` and its siblings in agent/consul/leader.go. `members` writes it.
"""

from collections.abc import Callable, Iterable

from msgspec import UNSET

from proconsul.cluster.server_members import server_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.catalog.kubernetes import HOST_TAG
from proconsul.domain.catalog.types import (
    CONSUL_SERVICE,
    CRITICAL,
    PASSING,
    SERF_ALIVE_OUTPUT,
    SERF_CHECK_ID,
    SERF_CHECK_NAME,
    SERF_FAILED_OUTPUT,
    DeregisterRequest,
    HealthCheck,
    Node,
    NodeService,
    RegisterRequest,
    Weights,
)
from proconsul.domain.federation.states import SOURCES_TAG
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.state.store import Store
from proconsul.util.gocase import go_lower


def live_owner(node_id: str, members: Iterable[Member]) -> Member | None:
    """Returns the member that is alive and has this ID."""
    wanted = go_lower(node_id)
    owners = [
        member
        for member in members
        if member.tags.get("id", "").lower() == wanted and member.status is MemberStatus.ALIVE
    ]
    return owners[0] if owners else None


def is_renamed(name: str, members: Iterable[Member]) -> bool:
    """Returns True if the catalog's row for a member that is gone belongs to one that is alive.

    This happens if a machine changes only the case of its name, which the catalog ignores.
    """
    lower = go_lower(name)
    namesakes = [other for other in members if go_lower(other.name) == lower]
    return any(other.status is MemberStatus.ALIVE and other.name != name for other in namesakes)


def succeeded_names(members: Iterable[Member], store: Store) -> set[str]:
    """Returns the old names of machines that were killed and started under a new name.

    Until gossip notices, such a machine has two members that seem alive. The name that was registered last
    stays in the catalog.
    """
    names: dict[str, list[str]] = {}
    for member in members:
        if member.status is MemberStatus.ALIVE and (node_id := member.tags.get("id", "")):
            names.setdefault(go_lower(node_id), []).append(member.name)
    found: set[str] = set()
    for node_id, twins in names.items():
        if len(twins) == 1:
            continue
        owner = store.catalog.node_by_id(node_id).value
        registered = [name for name in twins if owner and go_lower(name) == go_lower(owner.node)]
        if registered:
            found.update(name for name in twins if registered != [name])
    return found


def original_of(
    copy: Member, member_named: Callable[[str], Member | None], store: Store
) -> Member | None:
    """Returns another machine that is alive and registered with this member's ID.

    A virtual machine that was cloned with its data directory has the ID of the original. The catalog has one
    node for each ID. If the copy took it, the services of the original would be gone.

    This runs for every member once a minute, so it must not look through all members.
    """
    node_id = copy.tags.get("id", "").lower()
    node = store.catalog.node_by_id(node_id).value if node_id else None
    if node is None or node.node == copy.name:
        return None
    other = member_named(node.node)
    if (
        other is None
        or other.status is not MemberStatus.ALIVE
        or other.tags.get("id", "").lower() != node_id
        or other.address == copy.address
    ):
        return None
    return other


def consul_service(member: Member, server: ServerMeta) -> NodeService:
    """Returns the service `consul`, which the leader registers for every server."""
    return NodeService(
        id=CONSUL_SERVICE,
        service=CONSUL_SERVICE,
        port=server.address[1],
        weights=Weights(1, 1),
        meta={
            "non_voter": "true" if server.non_voter else "false",
            "raft_version": str(server.raft_version),
            "serf_protocol_current": str(member.protocol_cur),
            "serf_protocol_min": str(member.protocol_min),
            "serf_protocol_max": str(member.protocol_max),
            "version": server.build,
            # Peering tokens and mesh gateways find the servers' ports and source addresses here.
            **{
                key: member.tags[key]
                for key in ("grpc_port", "grpc_tls_port", SOURCES_TAG, HOST_TAG)
                if key in member.tags
            },
        },
    )


def serf_check(node: str, status: str) -> HealthCheck:
    """Returns the check that shows in the catalog whether gossip finds a node alive."""
    return HealthCheck(
        node=node,
        check_id=SERF_CHECK_ID,
        name=SERF_CHECK_NAME,
        status=status,
        output=SERF_ALIVE_OUTPUT if status == PASSING else SERF_FAILED_OUTPUT,
    )


def alive(member: Member, store: Store, datacenter: str) -> RegisterRequest | None:
    """Returns the registration for a member that is alive; None if the catalog is up to date.

    If the name belongs to another ID, the result of `succeeded` has to be applied before.
    """
    server = server_of(member)
    service = consul_service(member, server) if server is not None else None
    node = store.catalog.node(member.name).value
    has_moved = node is not None and (
        node.address != member.address[0] or _is_another(node, member)
    )
    if node is not None and not has_moved:
        current = store.catalog.instance(member.name, CONSUL_SERVICE)
        service_right = service is None or (
            current is not None and current.meta == service.meta and current.port == service.port
        )
        if service_right and serf_status(store, member.name) == PASSING:
            return None
    tagged = node.tagged_addresses if node is not None else None
    if node is not None and tagged and node.address != member.address[0]:
        # DNS prefers these, and would give the former address until the agent's next full sync.
        tagged = {tag: address for tag, address in tagged.items() if address != node.address}
    return RegisterRequest(
        datacenter=datacenter,
        node=member.name,
        id=member.tags.get("id", ""),
        address=member.address[0],
        service=service,
        check=serf_check(member.name, PASSING),
        tagged_addresses=tagged,
        locality=node.locality if node is not None else UNSET,
        node_meta=node.meta if node is not None else None,
        # the agent may register its node before this is applied, and it knows more
        skip_node_update=not has_moved,
    )


def succeeded(member: Member, store: Store, datacenter: str) -> RegisterRequest | None:
    """Returns the registration that frees a member's name from an old ID; None if that is not necessary.

    A machine that lost its data directory comes back with a new ID. If gossip did not notice its absence,
    the old node still counts as healthy, and the catalog reserves the name for it.
    """
    node = store.catalog.node(member.name).value
    if node is None or not _is_another(node, member):
        return None
    if serf_status(store, member.name) in ("", CRITICAL):
        return None
    return RegisterRequest(
        datacenter=datacenter,
        node=node.node,
        id=node.id,
        address=node.address,
        check=serf_check(node.node, CRITICAL),
        skip_node_update=True,
    )


def failed(member: Member, store: Store, datacenter: str) -> RegisterRequest | None:
    """Returns the registration for a failed member; None if the catalog is up to date."""
    node = store.catalog.node(member.name).value
    if node is None:
        return None
    if node.address == member.address[0] and serf_status(store, member.name) == CRITICAL:
        return None
    return RegisterRequest(
        datacenter=datacenter,
        node=member.name,
        id=member.tags.get("id", ""),
        address=member.address[0],
        check=serf_check(member.name, CRITICAL),
        # keeps the other fields of the node
        skip_node_update=True,
    )


def gone(name: str, store: Store, datacenter: str) -> DeregisterRequest | None:
    """Returns the deregistration of a member that left or was reaped; None if it is not in the catalog."""
    if store.catalog.node(name).value is None:
        return None
    return DeregisterRequest(datacenter=datacenter, node=name)


def reaped_nodes(store: Store, is_member: Callable[[str], bool]) -> list[str]:
    """Returns the nodes that have a serf check but are not in the pool."""
    nodes = store.catalog.nodes_with_check(SERF_CHECK_ID)
    return sorted(node for node in nodes if not is_member(node))


def _is_another(node: Node, member: Member) -> bool:
    """Returns True if the node has another ID than the member."""
    node_id = member.tags.get("id", "")
    return bool(node_id and node.id) and go_lower(node.id) != go_lower(node_id)


def serf_status(store: Store, node: str) -> str:
    """Returns the status of a node's gossip check in the catalog, or "" if it has none."""
    check = store.catalog.check(node, SERF_CHECK_ID)
    return check.status if check is not None and check.check_id == SERF_CHECK_ID else ""
