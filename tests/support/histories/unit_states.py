"""Says which rows a site should have of a state of the primary.

It reads the tables, and narrows them for a branch with the functions that serve lists. It imports nothing of
`federation.sync`, and compares decoded rows, so it shares no encoding, hash or cache with what it checks.
"""

from collections.abc import Iterator
from copy import replace
from enum import StrEnum
from typing import Any

from proconsul.domain.branch_config.entries import claim_placeholders, entry_for, intention_for
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import LOCAL_KINDS
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.state.acl_queries import AclQueries
from proconsul.state.directories import stored_records
from proconsul.state.table import INTENTIONS, POLICIES, ROLES, TOKENS
from proconsul.state.tables import Tables
from proconsul.state.watch import WatchRegistry

type Rows = dict[tuple[Any, ...], Any]
"""By kind and key. The key of a token includes its creation time, because accessors may be used again."""


class Unit(StrEnum):
    CONFIG = "entries and intentions"
    ACLS = "ACLs"

    def tables_in(self, tables: Tables) -> list[dict[Any, Any]]:
        if self is Unit.ACLS:
            return [table.rows(tables) for table in (POLICIES, ROLES, TOKENS)]
        return [tables.config_entries, INTENTIONS.rows(tables), tables.portable_records]


class UnitState:
    """A copy of one unit in a server's tables, with the membership record that the server had."""

    def __init__(self, unit: Unit, tables: Tables, ledger: TokenLedger) -> None:
        self.unit = unit
        self.ledger = ledger
        self._tables = Tables()
        for table in (POLICIES, ROLES, TOKENS, INTENTIONS):
            self._tables.rows[table.record] = {}
        for copy, rows in zip(unit.tables_in(self._tables), unit.tables_in(tables), strict=True):
            copy.update(rows)
        self._views: dict[str, Rows] = {}

    def is_in(self, tables: Tables) -> bool:
        """Returns True if the tables still have these rows."""
        return self.unit.tables_in(self._tables) == self.unit.tables_in(tables)

    def view(self, site: str) -> Rows:
        """Returns what a site gets of this state of a primary."""
        branch = site if self.ledger.record.roles.is_branch(site) else ""
        if branch not in self._views:
            self._views[branch] = self._rows(branch)
        return self._views[branch]

    def replicated(self, site: str) -> Rows:
        """Returns the rows of this state of a site, without those that a branch writes itself."""
        return {
            key: row
            for key, row in self._rows("").items()
            if getattr(row, "meta", None) != branch_mark(site)
            and not (key[0] == "token" and self.ledger.is_issued_here(row))
        }

    def _rows(self, branch: str) -> Rows:
        rows = self._acls(branch) if self.unit is Unit.ACLS else self._config(branch)
        return {
            key: replace(row, create_index=0, modify_index=0) if key[0] != "directory" else row
            for key, row in rows
            if row
        }

    def _config(self, branch: str) -> Iterator[tuple[tuple[Any, ...], Any]]:
        tables = self._tables
        entries = [row for row in tables.config_entries.values() if row.KIND not in LOCAL_KINDS]
        if branch:
            copies = (entry_for(row, branch, self.ledger.record.roles.branches) for row in entries)
            entries = [*filter(None, copies), *claim_placeholders(entries)]
        for entry in entries:
            yield entry_key(entry.KIND, entry.name), entry.with_status_of(None)
        for row in INTENTIONS.rows(tables).values():
            yield ("intention", row.id), intention_for(row) if branch else row
        for name, record in () if branch else stored_records(tables).items():
            yield ("directory", name), record

    def _acls(self, branch: str) -> Iterator[tuple[tuple[Any, ...], Any]]:
        """Links are as readers see them: with the present names, and only if they lead to a row."""
        queries = AclQueries(lambda: self._tables, WatchRegistry())
        view = BranchAcls(queries, self.ledger, branch)
        for policy in POLICIES.rows(self._tables).values():
            yield ("policy", policy.id), view.policy(policy) if branch else policy
        for role in map(queries.refresher(ROLES), ROLES.rows(self._tables).values()):
            yield ("role", role.id), view.role(role) if branch else role
        for token in map(queries.refresher(TOKENS), TOKENS.rows(self._tables).values()):
            key = "token", token.accessor_id, bytes(token.raw_create_time)
            if not token.local:
                yield key, view.token(token) if branch else token


def differences(ours: Rows, theirs: Rows) -> list[str]:
    """Describes each row that differs."""
    return [
        f"{key[:2]}: {_describe(ours.get(key), theirs.get(key))}"
        for key in ours | theirs
        if ours.get(key) != theirs.get(key)
    ]


def _describe(ours: Any, theirs: Any) -> str:
    if ours is None or theirs is None:
        return f"{'missing' if ours is None else 'surplus'} {ours or theirs!r:.200}"
    pairs = ((name, getattr(ours, name), getattr(theirs, name)) for name in ours.__struct_fields__)
    return ", ".join(f"{name} is {a!r} instead of {b!r}" for name, a, b in pairs if a != b)
