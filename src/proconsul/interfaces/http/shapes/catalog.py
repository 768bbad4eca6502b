"""The bodies of prepared queries, keys and transactions."""

from msgspec import UnsetType

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CheckServiceNode, HealthCheck, Node, NodeService
from proconsul.domain.kv.txn import TxnError
from proconsul.domain.queries.types import PreparedQuery, QueryDNSOptions
from proconsul.interfaces.http.shapes.common import ResultMeta


class PreparedQueryResult(ResultMeta, kw_only=True, frozen=True):
    """The instances that a prepared query has found."""

    service: str
    nodes: list[CheckServiceNode]
    dns: QueryDNSOptions
    datacenter: str
    peer_name: str = ""
    failovers: int
    ignores_labels: bool = False
    gateway_subset: str = ""
    is_subset_served: bool = False


class PreparedQueryExplanation(ResultMeta, kw_only=True, frozen=True):
    """A prepared query with its template filled in."""

    query: PreparedQuery


class KVPair(GoStruct, gc=False, frozen=True):
    """A key with its value, which is null if it is empty."""

    lock_index: int
    key: str
    flags: int
    value: bytes | None
    session: str | UnsetType
    create_index: int
    modify_index: int


class TxnOpResult(GoStruct, frozen=True):
    """The result of one operation of a transaction. At most one field is set."""

    kv: KVPair | None = None
    node: Node | None = None
    service: NodeService | None = None
    check: HealthCheck | None = None


class TransactionResult(ResultMeta, kw_only=True, frozen=True):
    """The results of a transaction, or the reasons why it was rolled back."""

    results: list[TxnOpResult] | None
    errors: list[TxnError] | None
