"""`KVS.*` (agent/consul/kvs_endpoint.go)."""

import logging
import time

from proconsul.acl.filtering import AclFilter, require
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import is_byte_field
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.session import id_problem
from proconsul.domain.kv.sharing import KeySharing, SharingRequest
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.kv.hidden_keys import HiddenKeys
from proconsul.server.kv.leader import LockDelays, reap_forever
from proconsul.server.kv.moved_locks import is_delayed
from proconsul.server.kv.shares import needs_fence, refuse_copy, sharing_of
from proconsul.server.kv.txn import Txn
from proconsul.server.reads import RequestError, Scanner, read
from proconsul.server.subsystem import Subsystem
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, filter_rows

log = logging.getLogger("proconsul.server.kvs")


class Kvs:
    """The key-value store."""

    def __init__(self, context: ServerContext, lock_delays: LockDelays) -> None:
        self._context = context
        self._lock_delays = lock_delays
        self._scanner = Scanner(context)

    async def apply(self, request: kv.KVSRequest, call: Call) -> bool:
        key = request.dir_ent.key
        if not key and request.op != kv.KV_DELETE_TREE:
            raise RequestError("Must provide key")
        authorizer = call.authorizer
        whole_tree = request.op == kv.KV_DELETE_TREE
        allowed = authorizer.key_write_prefix(key) if whole_tree else authorizer.key_write(key)
        require(allowed, "key:write", key)
        if not is_byte_field(request.dir_ent.raw_value):
            raise RequestError(kv.VALUE_NO_BYTES)
        if needs_fence(self._context, ((request.op, key),)):
            async with self._context.shared_writes.admit():
                return await self._commit(request)
        return await self._commit(request)

    async def _commit(self, request: kv.KVSRequest) -> bool:
        key = request.dir_ent.key
        async with self._context.write_slot(len(request.dir_ent.raw_value)):
            refuse_copy(self._context, request.op, key)
            if request.op == kv.KV_LOCK:
                session = request.dir_ent.session
                if session and (problem := id_problem(session)):
                    raise RequestError(problem.reason)
                if self._lock_delays.holds(key) or is_delayed(self._context, key, session):
                    log.warning("Rejecting lock of key due to lock-delay: key=%s", key)
                    return False
            result = await self._context.apply(MessageType.KVS, request)
        return result if isinstance(result, bool) else False

    async def get(self, request: kv.KeyRequest, call: Call) -> kv.IndexedDirEntries:
        call.authorizer.require("key:read", request.key)
        return await read(
            self._context,
            request,
            lambda: self._context.store.kv.get(request.key),
            lambda row: kv.IndexedDirEntries(entries=None if row is None else [row]),
            until_changed=True,
        )

    async def list(self, request: kv.KeyRequest, call: Call) -> kv.IndexedDirEntries:
        authorizer = call.authorizer
        self._require_list(authorizer, request.key)
        store = self._context.store
        prefix = request.key

        def query(acl: AclFilter) -> Steps[QueryResult[kv.IndexedDirEntries]]:
            hidden = HiddenKeys(store, prefix, acl)
            index, rows, watch = yield from store.kv.entries(prefix, authorizer.key_scopes(prefix))
            if hidden.are_possible:
                rows = yield from filter_rows(rows, lambda row: hidden.shows(row.key))
            response = kv.IndexedDirEntries(entries=rows or None)
            return acl.result(index, response, hidden.watched(watch))

        return await self._scanner.scan("List", request, call, query)

    async def list_keys(self, request: kv.KeyListRequest, call: Call) -> kv.IndexedKeyList:
        authorizer = call.authorizer
        self._require_list(authorizer, request.prefix)

        def query(acl: AclFilter) -> Steps[QueryResult[kv.IndexedKeyList]]:
            hidden = HiddenKeys(self._context.store, request.prefix, acl)
            index, keys, watch = yield from self._context.store.kv.keys(
                request.prefix,
                request.separator,
                hidden.shows if hidden.are_possible else None,
                authorizer.key_scopes(request.prefix),
            )
            return acl.result(index, kv.IndexedKeyList(keys=keys or None), hidden.watched(watch))

        return await self._scanner.scan("ListKeys", request, call, query)

    async def sharing(self, request: SharingRequest, call: Call) -> KeySharing:
        """The response for a prefix names those below it, so it needs the permission to delete them."""
        key = request.key
        if request.recurse:
            require(call.authorizer.key_write_prefix(key), "key:write", key)
        else:
            call.authorizer.require("key:read", key)
        return sharing_of(self._context, kv.KV_DELETE_TREE if request.recurse else kv.KV_SET, key)

    def _require_list(self, authorizer: Authorizer, prefix: str) -> None:
        """With `acl.enable_key_list_policy`, permission to read the keys is not enough to list them."""
        if self._context.config.acl.enable_key_list_policy:
            authorizer.require("key:list", prefix)


def key_value_store(context: ServerContext) -> Subsystem:
    """All of `KVS` and `Txn`. The leader forgets old deletions."""
    lock_delays = LockDelays(time.monotonic)
    context.store.on_lock_delay = lock_delays.begin
    kvs = Kvs(context, lock_delays)
    endpoints = [
        Endpoint(methods.KVS_APPLY, Cost.WRITE, kvs.apply, ends_with_commit=True),
        Endpoint(methods.KVS_GET, Cost.POINT, kvs.get),
        Endpoint(methods.KVS_LIST, Cost.ROWS, kvs.list),
        Endpoint(methods.KVS_LIST_KEYS, Cost.ROWS, kvs.list_keys),
        Endpoint(methods.KVS_SHARING, Cost.POINT, kvs.sharing),
        *Txn(context, lock_delays).endpoints(),
    ]
    return Subsystem(endpoints, leader_routines={"tombstones": lambda: reap_forever(context)})
