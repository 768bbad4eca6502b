"""Lists what a restore changes in ACLs, intentions and config entries, and whether that gives back access.

A difference counts as access unless it certainly grants nothing. Even a removal can grant, because a policy
may restrict another one, and an intention may hide a wider one.

    row              the restore adds or changes it       the restore removes it
    token            access, unless expired or revoked    none
    policy, role     access                               access if it may restrict a token that stays
    auth method      access                               none
    binding rule     access                               access if a remaining method binds a role or policy
    intention        access, unless it then denies all    access, unless it allows without conditions
    config entry     access                               access
    prepared query   access if it has a token             not listed

A token or role that loses a link is itself changed. A changed intention grants nothing if it allows
everything now. A change of a description alone is listed, and is no access. Tokens from logins are not
compared, because the present ones stay. Nor are the rows that the servers create again after a restore.
The local tokens of other datacenters stay too, and a primary does not know what they link.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from proconsul.domain.acl.builtin import CURRENT_RULES
from proconsul.domain.acl.types import ACLBindingRule, ACLLink, ACLToken
from proconsul.domain.base import deep_equal
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.enrolment.machines import POLICY_RULES
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.federation.deletions import missing_ports
from proconsul.domain.federation.served_devices import application_holder
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.service_failover import ServiceFailoverConfigEntry
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.intentions.entries import intentions_of, merged
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.domain.operator.restore import ADDED, CHANGED, REMOVED, RestoreDifference
from proconsul.server.replication.fingerprint import FINGERPRINT
from proconsul.state.access import present_token
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.keys import uuid_key
from proconsul.state.table import (
    AUTH_METHODS,
    BINDING_RULES,
    INTENTIONS,
    POLICIES,
    QUERIES,
    ROLES,
    TOKENS,
)
from proconsul.state.tables import Tables
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.printable import TEXT_CHARS_MAX
from proconsul.util.redact import HIDDEN
from proconsul.util.steps import Steps

_BOOKKEEPING = frozenset({
    "create_index", "modify_index", "hash", "raw_hash", "raw_create_time", "raw_created_at",
    "raw_updated_at", "status", "precedence", "id",
})  # fmt: skip
_HARMLESS = frozenset({"description", "display_name"})


class _Pair(NamedTuple):
    """The two versions of a row that differ. One of them may be None."""

    now: Any
    saved: Any
    fields: list[str]
    """The names of the fields that differ, if both versions exist."""

    @property
    def row(self) -> Any:
        return self.now if self.saved is None else self.saved

    def listed(
        self, kind: str, name: str, details: str, *, gives_access: bool
    ) -> RestoreDifference:
        change = CHANGED if self.fields else ADDED if self.now is None else REMOVED
        if self.fields:
            names = ", ".join(
                field.removeprefix("raw_").removesuffix("_ns") for field in self.fields
            )
            details = f"{details} (differs in {names})".lstrip()
            gives_access = gives_access and not _HARMLESS.issuperset(self.fields)
        return RestoreDifference(kind, name, change, details[:TEXT_CHARS_MAX], gives_access)


@dataclass(frozen=True, slots=True)
class AccessComparison:
    """Compares the `present` rows with those of a snapshot. Neither may change meanwhile."""

    present: Tables
    saved: Tables
    ledger: TokenLedger
    now_ns: int
    allows_by_default: bool
    has_secondaries: bool = False
    """True in a primary whose policies and roles other datacenters copy."""

    def differences(self) -> Steps[tuple[RestoreDifference, ...]]:
        """Returns all differences, beginning with those that give access. They contain no secret."""
        restricting = yield from self._restricting_links()
        now = yield from _intentions(self.present)
        saved = yield from _intentions(self.saved)
        found = [*self._bootstrap(), *self._queries()]
        found += yield from _compare(now, saved, _intention)
        found += yield from _compare(
            self.present.config_entries, self.saved.config_entries, self._entry
        )
        describers: tuple[tuple[Any, Callable[[_Pair], RestoreDifference | None]], ...] = (
            (TOKENS, self._token),
            (POLICIES, lambda pair: _linked(c.POLICY, pair, restricting)),
            (ROLES, lambda pair: _linked(c.ROLE, pair, restricting)),
            (AUTH_METHODS, _auth_method),
            (BINDING_RULES, self._binding_rule),
        )
        for table, describe in describers:
            found += yield from _compare(table.rows(self.present), table.rows(self.saved), describe)
        return tuple(sorted(found, key=lambda row: (not row.gives_access, row.kind, row.name)))

    def _entry(self, pair: _Pair) -> RestoreDifference | None:
        if not isinstance(pair.saved, kinds.DevicesConfigEntry):
            return _entry(pair)
        details = "; ".join(self._returning_devices(pair.saved, pair.now))
        return pair.listed(kinds.DEVICES, pair.saved.name, details, gives_access=True)

    def _returning_devices(
        self, saved: kinds.DevicesConfigEntry, now: kinds.DevicesConfigEntry | None
    ) -> Iterator[str]:
        """Describes the devices that return, beginning with those that a write would refuse."""
        now = now or kinds.DevicesConfigEntry(name=saved.name)

        def declared_in(site: str) -> set[str]:
            entry = self.saved.config_entries.get(entry_key(kinds.DEVICES, site))
            return entry.names if isinstance(entry, kinds.DevicesConfigEntry) else set()

        record = self.ledger.record
        added = saved.names - now.names
        while found := application_holder(record, added, declared_in):
            name, machine = found
            added.remove(name)
            yield f"{name} could call as the application on {machine.datacenter}/{machine.node}"
        for name in sorted(added.intersection(record.personal.names)):
            yield f"{name} is a person's identity, and is not served"
        if names := [key.device or "" for key in missing_ports(saved, now)]:
            yield f"returns {some_names(names)}"

    def _token(self, pair: _Pair) -> RestoreDifference | None:
        token: ACLToken = pair.row
        is_invalid = token.is_expired(self.now_ns) or self.ledger.is_revoked(token)
        is_recreated = not pair.fields and self.ledger.restorable(token.secret_id)
        if token.auth_method or is_invalid or is_recreated:
            return None
        details = token.description.replace(token.secret_id, HIDDEN)
        kind = f"local-{c.TOKEN}" if token.local else c.TOKEN
        return pair.listed(kind, token.accessor_id, details, gives_access=pair.saved is not None)

    def _restricting_links(self) -> Steps[set[str]]:
        """Returns the IDs of the policies and roles without which a token that stays might do more."""
        ids: set[str] = set()
        if self.has_secondaries:
            policies = POLICIES.rows(self.present).values()
            roles = ROLES.rows(self.present).values()
            of_machines = POLICY_RULES.values()
            ids.update(uuid_key(row.id) for row in policies if row.rules not in of_machines)
            ids.update(uuid_key(row.id) for row in roles if row.policies)
        for token in TOKENS.rows(self.present).values():
            if token.auth_method and not token.is_expired(self.now_ns):
                links = (*(token.policies or ()), *(token.roles or ()))
                others = (
                    token.service_identities or token.node_identities or token.templated_policies
                )
                if self.allows_by_default or others or len(links) > 1:
                    ids.update(uuid_key(link.id) for link in links)
            yield
        return ids

    def _binding_rule(self, pair: _Pair) -> RestoreDifference:
        rule: ACLBindingRule = pair.row
        has_method = go_lower(rule.auth_method) in AUTH_METHODS.rows(self.saved)
        may_restrict = has_method and rule.bind_type in (c.ROLE, c.POLICY)
        details = f"{rule.auth_method} binds the {rule.bind_type} {rule.bind_name}"
        gives_access = pair.saved is not None or may_restrict
        return pair.listed(c.BINDING_RULE, rule.id, details, gives_access=gives_access)

    def _bootstrap(self) -> Iterator[RestoreDifference]:
        # A leader closes the bootstrap by itself in the state of a former secondary.
        is_closed = (
            BOOTSTRAP in self.saved.index or FINGERPRINT.key() in self.saved.portable_records
        )
        if BOOTSTRAP in self.present.index and not is_closed:
            details = "anybody may run `acl bootstrap` again"
            yield RestoreDifference("acl-bootstrap", "", REMOVED, details, gives_access=True)

    def _queries(self) -> Iterator[RestoreDifference]:
        for key, query in QUERIES.rows(self.saved).items():
            if query.token and query.token != present_token(self.present, query):
                change = CHANGED if key in QUERIES.rows(self.present) else ADDED
                # The ID of a query without a name is a secret.
                details = f"finds {query.service.service} with a token of its own"[:TEXT_CHARS_MAX]
                yield RestoreDifference("prepared-query", query.name, change, details, True)


def _compare(
    present: Mapping[Any, Any],
    saved: Mapping[Any, Any],
    describe: Callable[[_Pair], RestoreDifference | None],
) -> Steps[list[RestoreDifference]]:
    found = []
    for key in {**present, **saved}:
        now = present.get(key)
        then = saved.get(key)
        is_in_both = now is not None and then is not None
        fields = _differing_fields(now, then) if is_in_both else []
        if (fields or not is_in_both) and (difference := describe(_Pair(now, then, fields))):
            found.append(difference)
        yield
    return found


def _differing_fields(now: Any, saved: Any) -> list[str]:
    if now == saved:
        return []
    return [
        name
        for name in now.__struct_fields__
        if name not in _BOOKKEEPING
        and not deep_equal(_content(now, name), _content(saved, name), is_exact=False)
    ]


def _content(row: Any, name: str) -> Any:
    """Returns a field's value. All empty values are equal, and only the IDs of links count."""
    value = getattr(row, name) or None
    if isinstance(value, list) and isinstance(value[0], ACLLink):
        return {uuid_key(link.id) for link in value}
    return value


def _linked(kind: str, pair: _Pair, restricting: set[str]) -> RestoreDifference | None:
    row = pair.row
    if row.id in CURRENT_RULES:  # the leader maintains the built-in policies
        return None
    gives_access = pair.saved is not None or uuid_key(row.id) in restricting
    return pair.listed(kind, row.name, row.description, gives_access=gives_access)


def _auth_method(pair: _Pair) -> RestoreDifference:
    row = pair.row
    return pair.listed(c.AUTH_METHOD, row.name, row.type, gives_access=pair.saved is not None)


def _entry(pair: _Pair) -> RestoreDifference | None:
    entry = pair.row
    if entry.KIND == kinds.BOUND_API_GATEWAY:
        return None
    if isinstance(entry, AcmeCertificateConfigEntry) and pair.fields == ["issuance"]:
        # The leader records its progress there. Only another account's key could obtain certificates.
        key_now, key_saved = (
            row.issuance.thumbprint if row.issuance else "" for row in (pair.now, pair.saved)
        )
        if key_saved in ("", key_now):
            return None
    if entry.KIND == kinds.SERVICE_INTENTIONS:  # its sources are compared one by one
        now, saved = (row and row.jwt for row in (pair.now, pair.saved))
        if deep_equal(now or None, saved or None, is_exact=False):
            return None
    # The leader deletes the entry of a service that is gone, and creates a missing one that shares nothing.
    is_derived = (
        isinstance(entry, ServiceFailoverConfigEntry) and not pair.fields and Choices.of(entry)
    )
    return None if is_derived else pair.listed(entry.KIND, entry.name, "", gives_access=True)


def _intentions(tables: Tables) -> Steps[dict[Hashable, Intention]]:
    """Returns the intentions in force, whichever form they have, by their source and destination."""
    sources: list[Intention] = []
    for entry in tables.intention_entries():
        sources += intentions_of(entry)
        yield
    rows = () if tables.intentions_migrated else INTENTIONS.rows(tables).values()
    return {(_source(row), _destination(row)): row for row in merged(rows, sources)}


def _source(intention: Intention) -> str:
    place = intention.source_peer or intention.source_sameness_group
    name = f"peer:{place}/{intention.source_name}" if place else intention.source_name
    return with_datacenter(intention.source_datacenter or "", name)


def _destination(intention: Intention) -> str:
    return with_scope(scope_of(intention), intention.destination_name)


def _intention(pair: _Pair) -> RestoreDifference:
    now: Intention | None = pair.now
    saved: Intention | None = pair.saved
    is_harmless = (now and now.allows_everything) or (saved and saved.denies_everything)
    row = pair.row
    action = "allow some requests" if row.permissions else row.action
    name = f"{_source(row)} => {_destination(row)}"
    return pair.listed("intention", name, action, gives_access=not is_harmless)
