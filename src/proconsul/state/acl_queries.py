"""Reads of the ACL tables (`agent/consul/state/acl.go`).

Links in the results show the present names of what they lead to. Links that lead nowhere are left out.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any

from msgspec.structs import replace

from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.kv.session import id_problem
from proconsul.domain.log.messages import MessageType
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.errors import StateError
from proconsul.state.keys import uuid_key
from proconsul.state.table import POLICIES, ROLES, TOKENS, Table, TableRow
from proconsul.state.tables import Tables
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import ROWS_PER_STEP, Steps, filter_rows, map_rows

_LINKED = {TOKENS.index: (POLICIES.index, ROLES.index), ROLES.index: (POLICIES.index,)}
"""A row shows the names of the rows that it links to, so its queries also depend on their tables."""


class AclQueries:
    """Reads for the endpoints, the resolver, replication and the leader.

    IDs and names may be in any case of letters. Methods that take an ID raise `StateError` if it is not a
    UUID. Those that begin with `find` return only the row, without the cost of an index and a watch.
    """

    __slots__ = (
        "_expiring",
        "_expiring_version",
        "_refresh",
        "_tables",
        "_watches",
    )

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._refresh: dict[MessageType, Callable[[Any], Any]] = {
            TOKENS.record: self._refreshed_token,
            ROLES.record: self._refreshed_role,
        }
        """By table: brings the links of a row up to date."""
        self._expiring: list[tuple[int, ACLToken]] = []
        """The tokens that expire, sorted by that time."""
        self._expiring_version = -1

    def changes(self) -> Watch:
        """Reports a change of anything that decides what a token may do."""
        return Watch(self._watches, (TOKENS.index, POLICIES.index, ROLES.index))

    def last_change(self) -> int:
        """Returns the index at which `changes` last fired."""
        return self._tables().max_index(TOKENS.index, POLICIES.index, ROLES.index)

    def was_written(self, table: Table[Any]) -> bool:
        """Whether a table has rows, or had some."""
        return self._tables().index.get(table.index, 0) > 0

    # -- policies, roles, auth methods and binding rules -----------------------------------

    def by_id[Row: TableRow](self, table: Table[Row], row_id: str) -> QueryResult[Row | None]:
        return self._result(table, self.find(table, row_id))

    def find[Row: TableRow](self, table: Table[Row], row_id: str) -> Row | None:
        _check_id(row_id, table)
        return self._fresh(table, table.rows(self._tables()).get(uuid_key(row_id)))

    def by_ids[Row: TableRow](
        self, table: Table[Row], ids: Iterable[str]
    ) -> Steps[QueryResult[list[Row]]]:
        """The rows that exist, each once. Tokens are found by their accessors, expired or not."""
        result = self._result(table, list[Row]())
        seen: set[str] = set()
        for count, row_id in enumerate(ids, start=1):
            _check_id(row_id, table)
            if (key := uuid_key(row_id)) not in seen:
                t = self._tables()
                is_token = table.record == TOKENS.record
                row = table.named(t, key) if is_token else table.rows(t).get(key)
                if row is not None:
                    seen.add(key)
                    result.value.append(row)
            if count % ROWS_PER_STEP == 0:
                yield
        return result._replace(value=(yield from map_rows(result.value, self.refresher(table))))

    def by_name[Row: TableRow](self, table: Table[Row], name: str) -> QueryResult[Row | None]:
        return self._result(table, self.find_by_name(table, name))

    def find_by_name[Row: TableRow](self, table: Table[Row], name: str) -> Row | None:
        return self._fresh(table, table.named(self._tables(), go_lower(name)))

    def stored[Named: (ACLPolicy, ACLRole)](self, table: Table[Named], row_id: str) -> Named | None:
        """Returns a row cheaply: the ID is not checked, and the links are not brought up to date."""
        return table.rows(self._tables()).get(uuid_key(row_id))

    def stored_by_name[Named: (ACLPolicy, ACLRole)](
        self, table: Table[Named], name: str
    ) -> Named | None:
        """Returns a row cheaply: the links are not brought up to date."""
        return table.named(self._tables(), go_lower(name))

    def all[Row: TableRow](
        self, table: Table[Row], wanted: Callable[[Row], bool] | None = None, *, link_id: str = ""
    ) -> Steps[QueryResult[list[Row]]]:
        """All rows that are `wanted`, by their keys: ids, names of methods, secrets of tokens.

        With a `link_id`, only the tokens that link to this policy or role are looked at.
        """
        t = self._tables()
        rows = table.rows(t)
        keys = t.linked_tokens.get(link_id, ()) if link_id else rows
        result = self._result(table, [rows[key] for key in sorted(keys)])
        found = (yield from filter_rows(result.value, wanted)) if wanted else result.value
        if refresh := self._refresh.get(table.record):
            found = yield from map_rows(found, refresh)
        return QueryResult(result.index, found, result.watch)

    def _result[T](self, table: Table[Any], value: T) -> QueryResult[T]:
        names = (table.index, *_LINKED.get(table.index, ()))
        index = self._tables().max_index(*names) if self.was_written(table) else 1
        return QueryResult(index, value, Watch(self._watches, names))

    # -- tokens ----------------------------------------------------------------------------

    def can_bootstrap(self) -> tuple[bool, int]:
        """Whether there was no bootstrap yet. If there was, the index that allows another one."""
        found = self._tables().index.get(BOOTSTRAP)
        return found is None, found or 0

    def token_by_secret(self, secret: str) -> QueryResult[ACLToken | None]:
        """Expired or not."""
        return self._result(TOKENS, self.find_by_secret(secret))

    def find_by_secret(self, secret: str) -> ACLToken | None:
        """Expired or not."""
        token = TOKENS.rows(self._tables()).get(secret)
        return token and self._refreshed_token(token)

    def token_by_accessor(self, accessor: str) -> QueryResult[ACLToken | None]:
        """Expired or not."""
        return self._result(TOKENS, self.find_by_accessor(accessor))

    def find_by_accessor(self, accessor: str) -> ACLToken | None:
        """Expired or not."""
        _check_id(accessor, TOKENS)
        token = TOKENS.named(self._tables(), go_lower(accessor))
        return token and self._refreshed_token(token)

    def tokens(
        self, *, local: bool, global_: bool, policy: str = "", role: str = "", method: str = ""
    ) -> Steps[QueryResult[list[ACLToken]]]:
        """Tokens of one locality, or of either if both or none is asked for, by their secrets.

        `policy`, `role` (ids) or `method` (a name) picks those that have it. Raises `StateError` if more
        than one of these is given.
        """
        if sum(map(bool, (policy, role, method))) > 1:
            raise StateError("can only filter by one of policy, role, or methodName at a time")

        def wanted(token: ACLToken) -> bool:
            return (
                (local is global_ or token.local is local)
                and (not policy or leads_to(token.policies, policy))
                and (not role or leads_to(token.roles, role))
                and method in ("", token.auth_method)
            )

        is_narrowed = local is not global_ or policy or role or method
        return self.all(TOKENS, wanted if is_narrowed else None, link_id=policy or role)

    def tokens_to_upgrade(self, limit: int) -> QueryResult[list[ACLToken]]:
        """Tokens of before Consul 1.4, which have no accessor yet."""
        t = self._tables()
        if len(TOKENS.rows(t)) == len(t.names.get(TOKENS.record, ())):  # all have an accessor
            return self._result(TOKENS, [])
        found = sorted(
            (row for row in TOKENS.rows(t).values() if not row.accessor_id), key=TOKENS.key
        )
        return self._result(TOKENS, [self._refreshed_token(row) for row in found[:limit]])

    def expired_tokens(self, *, local: bool, now_ns: int, limit: int) -> list[ACLToken]:
        """Tokens of one locality that have expired, the first ones first."""
        # This runs every second, so it looks only at the tokens that have changed.
        rows = TOKENS.rows(self._tables())
        changed = self._watches.changed_since(self._expiring_version, (TOKENS.index,))
        self._expiring_version = self._watches.version
        if changed is None:
            self._expiring = []
            changed = set(rows)
        if changed:
            kept = [entry for entry in self._expiring if TOKENS.key(entry[1]) not in changed]
            tokens = (rows[key] for key in changed if key in rows)
            new = [(at_ns, row) for row in tokens if (at_ns := row.expires_ns) is not None]
            self._expiring = sorted(kept + new, key=itemgetter(0))
        expired = self._expiring[: bisect_left(self._expiring, now_ns, key=itemgetter(0))]
        return [token for _, token in expired if token.local is local][:limit]

    # -- links -----------------------------------------------------------------------------

    def refresher[Row: TableRow](self, table: Table[Row]) -> Callable[[Row], Row]:
        """Returns a function that brings the links of a row up to date."""
        return self._refresh.get(table.record, lambda row: row)

    def _fresh[Row: TableRow](self, table: Table[Row], row: Row | None) -> Row | None:
        return None if row is None else self.refresher(table)(row)

    def _refreshed_token(self, token: ACLToken) -> ACLToken:
        policies = token.policies and self._linked(token.policies, POLICIES)
        roles = token.roles and self._linked(token.roles, ROLES)
        if policies is token.policies and roles is token.roles:
            return token
        return replace(token, policies=policies, roles=roles)

    def _refreshed_role(self, role: ACLRole) -> ACLRole:
        policies = role.policies and self._linked(role.policies, POLICIES)
        return role if policies is role.policies else replace(role, policies=policies)

    def _linked[Named: (ACLPolicy, ACLRole)](
        self, links: list[ACLLink], table: Table[Named]
    ) -> list[ACLLink]:
        """The links that lead somewhere, with today's names; the same list if nothing changed."""
        rows = table.rows(self._tables())
        found = [
            link if link.name == target.name else ACLLink(link.id, target.name)
            for link in links
            if (target := rows.get(link.id) or rows.get(uuid_key(link.id)))
        ]
        return links if found == links else found


def leads_to(links: list[ACLLink] | None, row_id: str) -> bool:
    """Whether one of the links has this id."""
    return any(link.id == row_id for link in links or ())


def _check_id(row_id: str, table: Table[Any]) -> None:
    if problem := id_problem(row_id, f"failed acl {table.noun} lookup"):
        raise StateError(problem.reason)
