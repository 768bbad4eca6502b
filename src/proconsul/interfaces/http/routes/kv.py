"""The operations for keys, transactions and sessions."""

from proconsul.domain.base import Uint64
from proconsul.domain.kv.session import Session
from proconsul.interfaces.http import kv, session, txn
from proconsul.interfaces.http.operation import (
    ABSENT,
    BYTES,
    PRESENCE,
    TEXT,
    ApiOperation,
    QueryParameter,
    ResponseStatus,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.catalog import KVPair, TransactionResult
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="kv.get",
        route="GET /v1/kv/:key",
        handler=kv.get,
        cost=Cost.ROWS,
        description=(
            "Reads a key, or all keys with a prefix. The response is a list with `Key`, `Value` in "
            "base64, `Flags`, `CreateIndex`, `ModifyIndex`, `LockIndex`, and the `Session` that "
            "holds the lock. It gets 404 if there is nothing."
        ),
        needs=["key:read on the key"],
        acl_note=(
            "With `recurse` or `keys`, unreadable keys are left out instead, and "
            "`acl.enable_key_list_policy` requires `key:list` on the prefix."
        ),
        supports=Supports.READ_OPTIONS,
        parameters=[
            QueryParameter(
                "raw", PRESENCE, "Returns only the value, as it was written", returns=TEXT
            ),
            QueryParameter("recurse", PRESENCE, "Returns all keys that begin with `:key`"),
            QueryParameter(
                "keys", PRESENCE, "Returns only the names of these keys", returns=list[str]
            ),
            QueryParameter(
                "separator",
                str,
                "With `keys`: cuts the names after the next separator, such as `/`",
            ),
        ],
        returns=list[KVPair],
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="kv.put",
        route="PUT /v1/kv/:key",
        handler=kv.put,
        cost=Cost.ROWS,
        description=(
            "Writes the body as the value of a key. It returns `true`, or **`false` with status "
            "200** if a condition fails. A value above `limits.kv_max_value_size` gets 413."
        ),
        needs=["key:write on the key"],
        supports=Supports.DC,
        traits=Trait.OWN_BODY_LIMIT,
        parameters=[
            QueryParameter(
                "flags", Uint64, "An unsigned number of 64 bits that is stored with the value"
            ),
            QueryParameter(
                "cas",
                Uint64,
                "Writes only if the key has this `ModifyIndex`. 0 means that it must not exist",
            ),
            QueryParameter(
                "acquire",
                str,
                "Writes only if this session gets or holds the lock. Locks are advisory: plain "
                "writes ignore them",
            ),
            QueryParameter("release", str, "Writes and unlocks, if this session holds the lock"),
        ],
        body=BYTES,
        returns=bool,
        example_body="blue",
    ),
    ApiOperation(
        id="kv.delete",
        route="DELETE /v1/kv/:key",
        handler=kv.delete,
        cost=Cost.ROWS,
        description=(
            "Deletes a key, or all keys with a prefix. It returns `true`, or `false` if `cas` "
            "fails."
        ),
        needs=["key:write on the key"],
        acl_note="`recurse` needs it on the whole prefix, without exceptions.",
        supports=Supports.DC,
        parameters=[
            QueryParameter("recurse", PRESENCE, "Deletes all keys that begin with `:key`"),
            QueryParameter("cas", Uint64, "Deletes only if the key has this `ModifyIndex`"),
        ],
        returns=bool,
    ),
    ApiOperation(
        id="txn.apply",
        route="PUT /v1/txn",
        handler=txn.txn,
        cost=Cost.ROWS,
        description=(
            "Applies a list of up to 128 operations atomically. Each has one of the fields below. "
            "The response has `Results`, or the status 409 and `Errors` with `OpIndex` and `What`. "
            "Consistency modes apply if it only reads. As in Consul, the rest is still committed if "
            "the `cas` of a node or check has the right index, but its write fails."
        ),
        needs=["key:write on the key"],
        acl_note=(
            "That is for the example: each operation needs what its own route needs. A denial is "
            "one of the `Errors`. As in Consul, a service loses its `Connect`, so register native "
            "services with `/v1/catalog/register`."
        ),
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.OWN_BODY_LIMIT,
        body=list[txn.ApiTxnOp],
        returns=TransactionResult,
        statuses=[ResponseStatus(409, "The transaction was rolled back.", has_result=True)],
        example_body='[{"KV": {"Verb": "set", "Key": "app/color", "Value": "Ymx1ZQ=="}}]',
    ),
    ApiOperation(
        id="session.create",
        route="PUT /v1/session/create",
        handler=session.create,
        cost=Cost.WRITE,
        description=(
            "Creates a session. It returns its `ID`. In another datacenter, it needs a `Node` "
            "there, or a `TTL` and no checks."
        ),
        needs=["session:write on the node"],
        supports=Supports.DC,
        body=Session | None,
        returns=WrittenID,
        example_body='{"Name": "leader", "TTL": "30s"}',
    ),
    ApiOperation(
        id="session.renew",
        route="PUT /v1/session/renew/:session_id",
        handler=session.renew,
        cost=Cost.WRITE,
        description=(
            "Restarts the TTL of a session. It returns a list with the session, or 404 if that has "
            "ended."
        ),
        needs=["session:write on the node"],
        supports=Supports.DC,
        returns=list[Session],
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="session.destroy",
        route="PUT /v1/session/destroy/:session_id",
        handler=session.destroy,
        cost=Cost.WRITE,
        description="Ends a session, and releases or deletes its keys.",
        needs=["session:write on the node"],
        supports=Supports.DC,
        returns=bool,
    ),
    ApiOperation(
        id="session.info",
        route="GET /v1/session/info/:session_id",
        handler=session.info,
        cost=Cost.POINT,
        description="Returns a list with one session, or an empty one.",
        needs=[],
        filtered_by=["session:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[Session],
    ),
    ApiOperation(
        id="session.node",
        route="GET /v1/session/node/:node",
        handler=session.node,
        cost=Cost.ROWS,
        description="Lists the sessions of a node.",
        needs=[],
        filtered_by=["session:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[Session],
    ),
    ApiOperation(
        id="session.list",
        route="GET /v1/session/list",
        handler=session.every,
        cost=Cost.ROWS,
        description="Lists all sessions.",
        needs=[],
        filtered_by=["session:read on the node"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[Session],
    ),
)
