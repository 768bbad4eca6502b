"""Decides whether a snapshot is this datacenter's own, or may replace its data nevertheless.

A snapshot of another cluster or datacenter is *foreign*. It is refused unless the operator asks for it, or
the datacenter has nothing to lose. A migration and a recovery restore into a new cluster, so they need no
option, which Consul's client could not send. This protects against mistakes, and authenticates nothing.

The catalog's rows of the servers name the datacenter. The first matching row tells the cluster:

    the snapshot and the present state                      it is the same cluster
    both have ACLs                                          if those began together, or share a token
    both have a trust domain that no setting has fixed      if it is the same one
    otherwise                                               if they share an agent, a root or a policy

A cluster that was filled from our snapshot therefore counts as ours.
"""

from proconsul.domain.acl.builtin import CURRENT_RULES
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog.types import CONSUL_SERVICE, SERF_CHECK_ID
from proconsul.domain.enrolment.auto_config import introduced_node
from proconsul.domain.enrolment.machines import POLICY_RULES
from proconsul.domain.enrolment.token_owners import owner_of
from proconsul.domain.errors import ForeignSnapshotError
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.store import Store
from proconsul.state.table import AUTH_METHODS, INTENTIONS, POLICIES, ROLES, TOKENS
from proconsul.state.tables import Tables
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.goquote import go_quote
from proconsul.wire.raft import Configuration
lazy from proconsul.server.context import ServerContext


def check_origin(context: ServerContext, saved: Tables, servers: Configuration) -> None:
    """Raises `ForeignSnapshotError` if a foreign snapshot would replace keys, intentions or hand-made ACLs.

    `saved` is the snapshot's state, and `servers` is its Raft configuration.
    """
    datacenters = datacenters_of(saved)
    if datacenters and context.datacenter not in datacenters:
        origin = f"the datacenter {go_quote(min(datacenters)[:128])}"
    elif not _is_same_cluster(context, _store_of(saved), servers):
        origin = "another cluster"
    else:
        return
    if data := _data_to_lose(context):
        raise ForeignSnapshotError(
            f"it is of {origin}, and {context.datacenter} already has {', '.join(data)}. Check the file"
            " and the agent's address. To restore it anyway, send `proconsul snapshot restore -foreign`"
            " or PUT /v1/snapshot?foreign to an agent of the leader's release"
        )


def is_of_federation(store: Store, saved: Tables) -> bool:
    """Returns True if a snapshot is of this federation. Another one never had the access that it lacks."""
    if federation_fingerprint(store).is_same_federation(federation_fingerprint(_store_of(saved))):
        return True
    # A cluster from before Consul 1.4 may have no fingerprint, nor does a secondary before its first copy.
    tokens = TOKENS.rows(store.tables)
    return any(
        secret != ANONYMOUS_SECRET and tokens.get(secret) == token
        for secret, token in TOKENS.rows(saved).items()
    )


def _store_of(tables: Tables) -> Store:
    store = Store()
    store.replace_all(tables)
    return store


def datacenters_of(saved: Tables) -> set[str]:
    """Returns the datacenters of a snapshot's servers. Old versions of Consul do not save them."""
    servers = saved.service_names.get(CONSUL_SERVICE, ())
    return {saved.nodes[node].datacenter.lower() for node, _ in servers} - {""}


def _is_same_cluster(context: ServerContext, saved: Store, servers: Configuration) -> bool:
    present = context.store
    ours = federation_fingerprint(present)
    theirs = federation_fingerprint(saved)
    has_fixed_domain = bool(context.config.connect.ca_config.get("ClusterID"))
    if (ours.acls_created_ns and theirs.acls_created_ns) or (
        ours.cluster_id and theirs.cluster_id and not has_fixed_domain
    ):
        return is_of_federation(present, saved.tables)
    own_ids = {context.config.node_id, *_random_ids(present)}
    return not own_ids.isdisjoint({*(peer.id for peer in servers.servers), *_random_ids(saved)})


def _random_ids(store: Store) -> set[str]:
    """Returns the IDs of the agents, the roots and the hand-made policies, which no other cluster has."""
    agents = map(store.catalog.node_row, store.catalog.nodes_with_check(SERF_CHECK_ID))
    agent_ids = (node.id for node in agents if node and node.id)
    return {*agent_ids, *store.tables.ca_roots, *_hand_made_policies(store.tables)}


def _data_to_lose(context: ServerContext) -> list[str]:
    """Names the kinds of data that a new cluster with the same configuration would not have."""
    tables = context.store.tables
    configured = set(map(key_of, context.config.config_entries))
    has_intentions = INTENTIONS.rows(tables) or any(
        key_of(entry) not in configured or entry.modify_index != entry.create_index
        for entry in tables.intention_entries()
    )
    has_acls = (
        _hand_made_policies(tables)
        or ROLES.rows(tables)
        or AUTH_METHODS.rows(tables)
        or any(_is_hand_made(context, token) for token in TOKENS.rows(tables).values())
    )
    kinds = {"keys": len(tables.kvs), "intentions": has_intentions, "hand-made ACLs": has_acls}
    return [kind for kind, is_present in kinds.items() if is_present]


def _hand_made_policies(tables: Tables) -> list[str]:
    """Returns the IDs of the policies that are neither built in nor those of the machines' tokens."""
    return [
        policy.id
        for policy in POLICIES.rows(tables).values()
        if policy.id not in CURRENT_RULES and policy.rules not in POLICY_RULES.values()
    ]


def _is_hand_made(context: ServerContext, token: ACLToken) -> bool:
    """Returns False for the tokens that servers create, and for the first management token."""
    if token.secret_id == ANONYMOUS_SECRET:
        identities = token.service_identities or token.node_identities or token.templated_policies
        return bool(token.link_ids or identities)
    return not (
        token.secret_id == context.config.acl.tokens.master
        or token.create_index == context.store.tables.index.get(BOOTSTRAP)
        or owner_of(token)
        or introduced_node(token)
    )
