"""`KVS.*` on a state in memory."""

from typing import Any

import pytest

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv import types as kv
from proconsul.rpc import methods
from tests.support.endpoint_support import ServerInMemory, only_ok


def test_keys() -> None:
    server = ServerInMemory()
    authorizer = only_ok()

    def put(op_: str, key: str, authorizer: Authorizer | None = None, **entry: Any) -> bool:
        request = kv.KVSRequest(op=op_, dir_ent=kv.DirEntry.of(key, b"v", **entry))
        return bool(server.handle(methods.KVS_APPLY, request, authorizer))

    for key in ("ok/a", "ok/b/c", "no"):
        put(kv.KV_SET, key)
    assert put(kv.KV_CAS, "ok/a", modify_index=11, flags=1) is True
    assert put(kv.KV_CAS, "ok/a", modify_index=11) is False
    for operation in (kv.KV_SET, kv.KV_DELETE, kv.KV_DELETE_TREE):
        with pytest.raises(PermissionDeniedError):
            put(operation, "no", authorizer)
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.KVS_GET, kv.KeyRequest(key="no"), authorizer)
    assert server.handle(methods.KVS_GET, kv.KeyRequest(key="none")).entries is None
    rows = server.handle(methods.KVS_LIST, kv.KeyRequest(key=""), authorizer).entries
    assert [r.key for r in rows] == ["ok/a", "ok/b/c"]
    assert server.handle(methods.KVS_LIST, kv.KeyRequest(key="none")).entries is None
    keys = kv.KeyListRequest(prefix="ok/", separator="/")
    assert server.handle(methods.KVS_LIST_KEYS, keys).keys == ["ok/a", "ok/b/"]
    put(kv.KV_DELETE_TREE, "")
    consistent = kv.KeyRequest(key="ok/a", require_consistent=True)
    assert server.handle(methods.KVS_GET, consistent).entries is None
    assert server.raft.verifications == 1
    assert server.metrics.counter("consul.rpc.query") > 0
