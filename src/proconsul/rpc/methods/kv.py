"""The RPCs for keys, transactions and sessions."""

from proconsul.domain import options as o
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse
from proconsul.domain.kv import session as ss
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as k
from proconsul.domain.kv.sharing import KeySharing, SharingRequest
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX, Access, BranchAccess, Method, Owner, write

# fmt: off
KVS_APPLY = write("KVS.Apply", k.KVSRequest, bool,
    owner=Owner.DATACENTER, request_bytes_max=LARGE_REQUEST_BYTES_MAX, has_values=True,
    timer="consul.kvs.apply")
KVS_GET = Method("KVS.Get", k.KeyRequest, k.IndexedDirEntries, is_cacheable=True)
KVS_LIST = Method("KVS.List", k.KeyRequest, k.IndexedDirEntries, is_cacheable=True)
KVS_LIST_KEYS = Method("KVS.ListKeys", k.KeyListRequest, k.IndexedKeyList, is_cacheable=True)
KVS_SHARING = Method("KVS.Sharing", SharingRequest, KeySharing)
KVS_SHARED_CHANGES = Method("KVS.SharedChanges", ChangesRequest, ChangesResponse,
    access=Access.SERVERS, is_synchronous=False,
    branch=BranchAccess("Reads the keys of the `shared-keys` entries that name the branch.",
        subject=lambda request: request.site, request_bytes_max=256 << 10))

TXN_APPLY = write("Txn.Apply", txn.TxnRequest, txn.TxnResponse,
    owner=Owner.DATACENTER, request_bytes_max=LARGE_REQUEST_BYTES_MAX, has_values=True,
    timer="consul.txn.apply")
TXN_READ = Method("Txn.Read", txn.TxnReadRequest, txn.TxnReadResponse,
    denies_in_response=True, request_bytes_max=LARGE_REQUEST_BYTES_MAX, has_values=True,
    timer="consul.txn.read")

SESSION_APPLY = write("Session.Apply", ss.SessionRequest, str,
    owner=Owner.DATACENTER, timer="consul.session.apply")
SESSION_GET = Method("Session.Get", ss.SessionSpecificRequest, ss.IndexedSessions)
SESSION_LIST = Method("Session.List", ss.SessionSpecificRequest, ss.IndexedSessions)
SESSION_NODE_SESSIONS = Method("Session.NodeSessions", o.NodeSpecificRequest, ss.IndexedSessions)
# Not a read, because only the leader has the timer.
# It is protected, because the successor of a replaced server gives the session's locks to others.
SESSION_RENEW = write("Session.Renew", ss.SessionSpecificRequest, ss.IndexedSessions,
    owner=Owner.DATACENTER, is_routine=True, timer="consul.session.renew")
