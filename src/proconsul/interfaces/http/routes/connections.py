"""The operations for the record of connections through SSH entrances."""

from typing import Literal

from proconsul.domain.diagnosis.connection_report import ROWS_DEFAULT, ROWS_MAX, ConnectionReport
from proconsul.domain.diagnosis.connections import ConnectionDelivery
from proconsul.interfaces.http.operation import (
    NOT_IMPLEMENTED,
    ApiOperation,
    Deferred,
    Media,
    QueryParameter,
)
from proconsul.rpc.table import Cost

_HANDLERS = "proconsul.interfaces.http.diagnostics.connections"

OPERATIONS = (
    ApiOperation(
        id="entrance.connections",
        route="GET /v1/entrance/connections",
        handler=Deferred(_HANDLERS, "list_all"),
        cost=Cost.ROWS,
        description=(
            "Lists the connections through the SSH entrances of all datacenters, the newest first. "
            "[The record of connections](diagnostics.md#the-record-of-connections) describes the response."
        ),
        needs=["operator:read", "acl:read"],
        acl_note="It has only the connections of identities for which the token has `service:read`.",
        parameters=[
            QueryParameter("person", str, "The only person whose connections are needed"),
            QueryParameter(
                "target", str, "`SERVICE`, `SERVICE.DATACENTER` or `SERVICE.DATACENTER:PORT`"
            ),
            QueryParameter("since", str, "A duration before now, or a time in RFC 3339"),
            QueryParameter("until", str, "The end of the period, in the same form"),
            QueryParameter("limit", int, f"Up to {ROWS_MAX:,} rows. Default: {ROWS_DEFAULT:,}"),
            QueryParameter("before", str, "The `Next` of a response, for the older rows"),
            QueryParameter(
                "format", Literal["csv"], "`csv` gives a table", returns=Media("text/csv")
            ),
        ],
        returns=ConnectionReport,
        statuses=[NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="entrance.record",
        route="PUT /v1/entrance/connections",
        handler=Deferred(_HANDLERS, "record"),
        cost=Cost.WRITE,
        description=(
            "Stores the connections of an SSH entrance on its datacenter's servers. Only the entrance "
            "uses it."
        ),
        needs=["the token of an SSH entrance"],
        acl_note="It writes only the rows of that machine.",
        body=ConnectionDelivery,
        returns=bool,
        statuses=[NOT_IMPLEMENTED],
        example_body='{"Spool": 1, "Run": 1}',
    ),
)
