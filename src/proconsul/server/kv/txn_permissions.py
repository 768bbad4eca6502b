"""What a token may do in a transaction (agent/consul/acl.go, `vetNodeTxnOp` and others).

Writes of nodes, services and checks need the same permissions as registrations. If the caller may not see a
row, a read does not reveal whether it exists: it returns nothing, or the error for a missing row if the
caller may see the node. Consul 1.8 gives that error only if the row does not exist.
"""

from proconsul.acl.filtering import require
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.txn import TxnCheckOp, TxnNodeOp, TxnOp, TxnServiceOp
from proconsul.server.catalog.write_permissions import CatalogPermissions
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state import txn as state
from proconsul.util.gocase import go_lower

GET = "get"
_CHECKS = frozenset({kv.KV_CHECK_SESSION, kv.KV_CHECK_INDEX})


class TxnPermissions:
    """The permissions of one caller for one transaction. Pass its operations in order."""

    def __init__(self, authorizer: Authorizer, context: ServerContext) -> None:
        self._authorizer = authorizer
        self._store = context.store
        self._unrestricted = authorizer.is_unrestricted()
        self._writer = CatalogPermissions(authorizer, context)
        self._written: set[tuple[str, ...]] = set()
        """The rows that earlier operations write. Later ones may read them before they are stored."""

    def keeps(self, op: TxnOp) -> bool:
        """Returns False for a read whose result the caller may not see. Leave it out of the transaction.

        Raises `PermissionDeniedError`, or `RequestError` for a row that the caller cannot see.
        """
        if self._unrestricted:
            return True
        if op.kv is not None:
            return self._kv(op.kv.verb, op.kv.dir_ent.key)
        if op.node is not None:
            return self._node(op.node)
        if op.service is not None:
            return self._service(op.service)
        if op.check is not None:
            return self._check(op.check)
        if op.session is not None:
            session = self._store.sessions.get(op.session.session.id).value
            require(
                self._authorizer.session_write((session or op.session.session).node),
                "session:write",
            )
        return True

    def _kv(self, verb: str, key: str) -> bool:
        authorizer = self._authorizer
        if verb in {kv.KV_GET, kv.KV_GET_OR_EMPTY}:
            return authorizer.key_read(key)
        if verb == kv.KV_DELETE_TREE:
            require(authorizer.key_write_prefix(key), "key:write", key)
        elif verb == kv.KV_GET_TREE:  # the results are filtered one by one
            return authorizer.key_read_any(key)
        else:
            authorizer.require("key:read" if verb in _CHECKS else "key:write", key)
        return True

    def _node(self, op: TxnNodeOp) -> bool:
        wanted = op.node
        name = ("node", go_lower(wanted.node))
        by_id = ("node id", go_lower(wanted.id))
        if op.verb != GET:
            self._writer.require_node(wanted.node, wanted.id)
            self._written |= {name, by_id}
            return True
        catalog = self._store.catalog
        row = catalog.node_by_id(wanted.id) if wanted.id else catalog.node(wanted.node)
        seen = row.value is not None and self._authorizer.node_read(row.value.node)
        return self._keeps_read(
            by_id if wanted.id else name, wanted.node, state.missing_node(wanted.node), seen=seen
        )

    def _service(self, op: TxnServiceOp) -> bool:
        row = ("service", go_lower(op.node), go_lower(op.service.id))
        if op.verb != GET:
            self._writer.require_service(op.node, op.service)
            self._written.add(row)
            return True
        stored = self._store.catalog.instance(op.node, op.service.id)
        seen = stored is not None and self._authorizer.service_read(stored.service)
        return self._keeps_read(
            row, op.node, state.missing_service(op.node, op.service.id), seen=seen
        )

    def _check(self, op: TxnCheckOp) -> bool:
        check = op.check
        authorizer = self._authorizer.on_node(op.check.node)
        row = ("check", go_lower(check.node), go_lower(check.check_id))
        stored = self._store.catalog.check(check.node, check.check_id)
        if op.verb == GET:
            seen = stored is not None and (
                authorizer.service_read(stored.service_name)
                if stored.service_name
                else authorizer.node_read(stored.node)
            )
            return self._keeps_read(row, check.node, state.missing_check(check), seen=seen)
        self._writer.require_check_id(check.node, check.check_id, check.service_id)
        self._writer.require_session_name(check)
        if not check.service_id:
            require(self._writer.may_write_node(check.node), "node:write", check.node)
        else:
            authorizer.require("service:write", check.service_name)
            service = self._store.catalog.instance(check.node, check.service_id)
            require(service is None or authorizer.service_write(service.service))
        self._written.add(row)
        return True

    def _keeps_read(self, row: tuple[str, ...], node: str, missing: str, *, seen: bool) -> bool:
        if seen or row in self._written:
            return True
        if self._authorizer.node_read(node):
            raise RequestError(missing)
        return False
