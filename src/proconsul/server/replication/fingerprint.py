"""Recognises the cluster that answers as the primary datacenter.

Replication deletes every row that the primary lacks. If the primary was set up anew under the same name, a
secondary would delete all its ACLs and intentions. So a secondary stores a *fingerprint* of the primary, and
copies nothing from a cluster with another one.

Consul has no cluster ID that always exists. The fingerprint therefore consists of values that a snapshot
keeps, and that a new cluster generates anew. A restored primary passes, and an empty one does not. This
protects against accidents, and does not authenticate the primary.

Reading these values needs no token, and Consul 1.8 serves them too. After a promotion, the fingerprint keeps
the trust domain and the ACL system, and learns the roots anew. A primary without a leader counts as failed
replication.

Federation states are the routes to the primary, so they are written without this check. Only their deletion
waits for it.
"""

from copy import replace

from msgspec import Struct

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ID_SECRET, ACLToken
from proconsul.domain.errors import DisabledError
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.options import DCSpecificRequest, QueryOptions
from proconsul.domain.system_metadata import Record
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method
from proconsul.runtime.scope import gather_in_order
from proconsul.state.store import Store
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.refusal import Refusal

_ROOTS_MAX = 128


class Fingerprint(Struct, frozen=True):
    """Identifies a cluster. A field is empty if the cluster lacks the feature."""

    cluster_id: str = ""
    root_ids: tuple[str, ...] = ()
    """The CA's roots. They are needed as well, because the configuration can fix `cluster_id`."""
    acls_created_ns: int = 0
    """When the anonymous token was created."""
    fallback_ids: tuple[str, ...] = ()
    """Without a CA and ACLs: the server IDs and the newest config entry, once there was an entry."""

    @property
    def is_strong(self) -> bool:
        """True if the cluster has a CA or ACLs."""
        return bool(self.root_ids or self.acls_created_ns)

    def mismatch(self, seen: Fingerprint) -> Refusal | None:
        """Returns why `seen` is another cluster than this known one, or None. The first matching row decides:

            situation                                 it is the same cluster
            both have a cluster ID, and they differ   no
            both have ACLs                            if those were created at the same time
            the known one has CA roots                if `seen` has one of them
            the known one has ACLs                    no
            the known one has `fallback_ids`          if `seen` has one of them
            otherwise                                 yes, since nothing is known that could differ

        An equal cluster ID proves nothing, because a configuration file can fix it.
        """
        if self.cluster_id and seen.cluster_id not in ("", self.cluster_id):
            return Refusal(
                f"its trust domain is {seen.cluster_id}.consul, not {self.cluster_id}.consul"
            )
        if self.acls_created_ns and seen.acls_created_ns:
            is_same = self.acls_created_ns == seen.acls_created_ns
            return None if is_same else Refusal("its ACL system was created at another time")
        if self.root_ids:
            is_same = bool(set(self.root_ids) & set(seen.root_ids))
            return None if is_same else Refusal("it has none of the known CA roots")
        if self.acls_created_ns:
            return Refusal("it does not have the known ACL system")
        if self.fallback_ids and not set(self.fallback_ids) & set(seen.fallback_ids):
            return Refusal("it lacks the known config entries")
        return None

    def is_same_federation(self, other: Fingerprint) -> bool:
        """Returns True if the fingerprints of two datacenters show that they belong to one federation.

        If both have ACLs, the time of their creation alone decides. Otherwise both need the same cluster ID,
        which must not be empty. Roots and servers are not compared, because a promotion changes them.
        """
        if self.acls_created_ns and other.acls_created_ns:
            return self.acls_created_ns == other.acls_created_ns
        return bool(self.cluster_id) and self.cluster_id == other.cluster_id

    def updated(self, seen: Fingerprint) -> Fingerprint:
        """Returns this fingerprint with a later view of the same cluster added.

        Empty values in `seen` do not erase the cluster ID or the time. The last 128 roots stay, since a
        restore can bring an old one back. The `fallback_ids` become those of `seen`, or none once that has a
        CA or ACLs.
        """
        return Fingerprint(
            seen.cluster_id or self.cluster_id,
            tuple(dict.fromkeys(self.root_ids + seen.root_ids))[-_ROOTS_MAX:],
            seen.acls_created_ns or self.acls_created_ns,
            () if seen.is_strong else seen.fallback_ids,
        )


FINGERPRINT = Record("primary-fingerprint", Fingerprint, is_portable=True)
"""The cluster that a secondary follows."""


def stored_fingerprint(store: Store) -> Fingerprint:
    """Returns the fingerprint of the primary that this datacenter follows.

    Until one is stored, it is derived from the data that were copied: the active root, or else the anonymous
    token.
    """
    if stored := store.metadata.get(FINGERPRINT).value:
        return stored
    if active := store.connect.active_root().value:
        return Fingerprint(active.external_trust_domain.split(".")[0], (active.id,))
    anonymous = store.acl.token_by_secret(ANONYMOUS_SECRET).value
    return Fingerprint(acls_created_ns=_created_ns(anonymous))


def federation_fingerprint(store: Store) -> Fingerprint:
    """Returns the parts that a promotion keeps: the cluster ID, and the time of the ACLs' creation."""
    known = stored_fingerprint(store)
    if store.metadata.get(FINGERPRINT).value:
        return Fingerprint(known.cluster_id, acls_created_ns=known.acls_created_ns)
    anonymous = store.acl.token_by_secret(ANONYMOUS_SECRET).value
    return Fingerprint(known.cluster_id, acls_created_ns=_created_ns(anonymous))


async def fetch_fingerprint(read: RpcCaller, known: Fingerprint, token: str) -> Fingerprint:
    """Returns the primary's fingerprint, comparable with `known`. Raises `ProconsulError`, `TimeoutError`.

    The CA and the ACLs are read without `token`, which a new cluster would not know.
    """
    roots, anonymous = await gather_in_order(
        unless_disabled(read, methods.CONNECT_CA_ROOTS, DCSpecificRequest()),
        unless_disabled(
            read,
            methods.ACL_TOKEN_READ,
            r.ACLTokenGetRequest(token_id=ANONYMOUS_SECRET, token_id_type=ID_SECRET),
        ),
    )
    roots = roots or ca.IndexedCARoots()
    seen = Fingerprint(
        roots.trust_domain.split(".")[0],
        tuple(root.id for root in roots.roots or ()),
        _created_ns(anonymous and anonymous.token),
    )
    if seen.is_strong and not known.fallback_ids:
        return seen
    return replace(seen, fallback_ids=await _fallback_ids(read, token))


async def _fallback_ids(read: RpcCaller, token: str) -> tuple[str, ...]:
    listed = await read(methods.CONFIG_ENTRY_LIST_ALL, DCSpecificRequest(token=token))
    if listed.index <= 1:  # No entry was ever written.
        return ()
    raft = await read(methods.OPERATOR_RAFT_GET_CONFIGURATION, DCSpecificRequest(token=token))
    newest = sorted(listed.entries, key=lambda entry: entry.create_index)[-1:]
    return (
        *sorted(server.id for server in raft.servers or ()),
        *(ascii((entry.kind, entry.name, entry.create_index)) for entry in newest),
    )


def _created_ns(token: ACLToken | None) -> int:
    """Returns 0 without a token, and for one from before Consul 1.4, which has Go's zero time."""
    return max(0, token.created_ns) if token else 0


async def unless_disabled[QueryT: QueryOptions, ResponseT](
    read: RpcCaller, method: Method[QueryT, ResponseT], request: QueryT
) -> ResponseT | None:
    """Returns the response, or None if the primary has the mesh or ACLs switched off."""
    try:
        return await read(method, request)
    except DisabledError:
        return None
