"""Finds the secrets in the responses to reads, so that the audit log records who has received them.

Snapshots, the keyring and all writes are recorded anyway, and are not listed here.
"""

from collections.abc import Callable, Iterable
from typing import Any

from proconsul.domain.acl.types import ID_ACCESSOR, REDACTED
from proconsul.domain.federation.sync import ChangesResponse, RowKind
from proconsul.rpc import methods as m
from proconsul.rpc.table import Method

OWNERS_MAX = 16
"""A secondary may read all tokens with one request, so a line names only a few."""


def _of_tokens(tokens: Iterable[Any] | None) -> list[tuple[str, str]]:
    return [(token.accessor_id, token.secret_id) for token in tokens or () if token]


def _of_changes(response: ChangesResponse) -> list[tuple[str, str]]:
    """The row of a token always has its secret, so the row need not be decoded."""
    prefix = RowKind.TOKENS.prefix
    keys = (row.key for tree in response.shares or () for row in tree.rows or ())
    return [(key.removeprefix(prefix), key) for key in keys if key.startswith(prefix)]


def _of_queries(queries: Iterable[Any] | None) -> list[tuple[str, str]]:
    return [(f"prepared query {query.name}".strip(), query.token) for query in queries or ()]


SECRETS: dict[Method, Callable[[Any], list[tuple[str, str]]]] = {
    m.ACL_TOKEN_READ: lambda response: _of_tokens([response.token]),
    m.ACL_TOKEN_LIST: lambda response: _of_tokens(response.tokens),
    m.ACL_TOKEN_BATCH_READ: lambda response: _of_tokens(response.tokens),
    m.REPLICATION_CHANGES: _of_changes,
    m.ACL_LIST: lambda response: [("legacy token", row.id) for row in response.acls or ()],
    m.PREPARED_QUERY_GET: lambda response: _of_queries(response.queries),
    m.PREPARED_QUERY_LIST: lambda response: _of_queries(response.queries),
    m.PREPARED_QUERY_EXPLAIN: lambda response: _of_queries([response.query]),
    m.FEDERATION_CONFLICTS: lambda rows: [(f"conflicting {row.kind}", row.row) for row in rows],
    m.ENROLMENT_SITE: lambda response: [("gossip key", key) for key in response.gossip_keys],
}
"""Each function returns pairs of a public name and a secret, which may be empty or redacted."""


def may_disclose(method: Method, request: Any) -> bool:
    """Returns True if the response can have a secret. A lookup by secret only repeats the caller's."""
    is_by_secret = method is m.ACL_TOKEN_READ and request.token_id_type != ID_ACCESSOR
    return method in SECRETS and not is_by_secret


def disclosed(method: Method, response: Any) -> dict[str, Any]:
    """Returns how many secrets a response has, and whose; {} if it has none."""
    owners = [name for name, secret in SECRETS[method](response) if secret not in ("", REDACTED)]
    return {"secrets": len(owners), "secrets_of": owners[:OWNERS_MAX]} if owners else {}
