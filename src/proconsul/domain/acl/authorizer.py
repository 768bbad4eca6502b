"""The permission checks that endpoints make before they respond (`acl/policy_authorizer.go`).

Every endpoint gets an `Authorizer`. Without ACLs, it is `EVERYTHING`.

Consul asks a chain: first the token's policies, then the default policy. Here, the default policy is included
in the rules. Each check has one result, from the rule with the exact name, or else with the longest
prefix.
"""

from collections.abc import Iterable
from functools import cache
from typing import Literal, override

from proconsul.domain.acl.names import (
    MAY_LIST,
    MAY_READ,
    MAY_WRITE,
    NO_RULE,
    Names,
    NameScope,
    level_of,
)
from proconsul.domain.acl.rules import (
    DENY,
    NO_RULES,
    READ,
    WRITE,
    PolicyRules,
    Resource,
    Rule,
    Rules,
    merge_rules,
)
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError
from proconsul.util.defaults import ANONYMOUS_SECRET

# Larger requests are decoded only after `require_for_large_request`.
UNPRIVILEGED_BYTES_MAX = 64 * 1024
UNPRIVILEGED_VALUES_MAX = 16_384

Permission = Literal[
    "acl:read", "acl:write", "agent:read", "agent:write", "intention:read", "intention:write", "key:list",
    "key:read", "key:write", "mesh:read", "mesh:write", "node:read", "node:write", "operator:read",
    "operator:write", "peering:read", "peering:write", "service:read", "service:write", "session:write",
]  # fmt: skip
"""Each is checked by the method of that name, such as `Authorizer.key_read`."""
type Listed = Literal["intention", "node", "service", "session"]
"""The resources whose rules hide rows from lists."""
CATALOG: tuple[Listed, ...] = ("node", "service")


def _intentions(rules: Iterable[Rule]) -> Iterable[Rule]:
    """Derives the rules for intentions.

    A token with access to a service may read them, but not change them.
    """
    for rule in rules:
        policy = rule.intentions or (READ if rule.policy in {READ, WRITE} else DENY)
        yield Rule(rule.name, policy)


class CompiledRules:
    """The rules of a token, indexed for the checks. They never change."""

    def __init__(self, rules: PolicyRules, *, default_allow: bool) -> None:
        self.default = default_allow
        self.acl = level_of(rules.acl)
        self.keyring = level_of(rules.keyring)
        self.operator = level_of(rules.operator)
        self.mesh = level_of(rules.mesh)
        self.peering = level_of(rules.peering)
        names = {
            kind: Names(rules.exact.get(kind, ()), rules.prefix.get(kind, ())) for kind in Resource
        }
        self.agents = names[Resource.AGENT]
        self.dialled = names[Resource.DIAL]
        self.events = names[Resource.EVENT]
        self.keys = names[Resource.KEY]
        self.nodes = names[Resource.NODE]
        self.queries = names[Resource.QUERY]
        self.services = names[Resource.SERVICE]
        self.sessions = names[Resource.SESSION]
        self.intentions = Names(
            _intentions(rules.exact.get(Resource.SERVICE, ())),
            _intentions(rules.prefix.get(Resource.SERVICE, ())),
        )
        listed = {"intention": self.intentions, "node": self.nodes, "service": self.services,
                  "session": self.sessions}  # fmt: skip
        self.wholly_readable = frozenset(
            resource
            for resource, its_rules in listed.items()
            if its_rules.all_readable_below("", default_allow=default_allow)
        )


class Authorizer:
    """Decides what a token with these rules may do. `default_allow` decides if no rule applies.

    `..._any` returns False if nothing at all can be read, so that no rows need to be searched.
    """

    def __init__(self, rules: PolicyRules, *, default_allow: bool) -> None:
        self.rules = CompiledRules(rules, default_allow=default_allow)

    def is_unrestricted(self) -> bool:
        """Returns True if there are no ACLs, so that callers may skip their checks of single rows."""
        return False

    def on_node(self, node: str) -> Authorizer:
        """Returns the permissions for the services and checks of one node of this datacenter."""
        return self

    def on_own_node(self) -> Authorizer:
        """Returns the permissions for the token's own machine, if that is in this datacenter."""
        return self

    def for_certificates(self) -> Authorizer:
        """Returns the permissions that decide which services' certificates this datacenter signs."""
        return self

    def for_imported(self) -> Authorizer:
        """Returns the permissions for the nodes and services that are imported from peers.

        A rule for a name is about our own rows. A token reads all imported rows of a kind if it is that of a
        service, or if it may read all our own.
        """
        is_service = self.rules.services.any_allow(MAY_WRITE) == MAY_WRITE
        return _catalog_reader(
            DownPolicy if isinstance(self, DownPolicy) else Authorizer,
            nodes=is_service or self.reads_all("node"),
            services=is_service or self.reads_all("service"),
        )

    def reports_filtering(self, token: str) -> bool:
        """Returns True if the sender of `token` may learn that rows were hidden. Anonymous ones may not."""
        return token not in {"", ANONYMOUS_SECRET} and not self.is_unrestricted()

    def require(self, permission: Permission, *name: str) -> None:
        """Raises `PermissionDeniedError` unless the token has the permission.

        The error shows the resource's `name`, so that must come from the request and not from a stored row.
        """
        if not getattr(self, permission.replace(":", "_"))(*name):
            raise self.denial(MissingPermissionError(permission, *name))

    def denial(
        self, error: MissingPermissionError, accessor: str | None = None
    ) -> PermissionDeniedError:
        """Returns the error for the caller. Without an `accessor`, a later layer names the token."""
        return error if accessor is None else error.for_token(accessor)

    def acl_read(self) -> bool:
        return self.rules.acl >= MAY_READ

    def acl_write(self) -> bool:
        return self.rules.acl == MAY_WRITE

    def agent_read(self, node: str) -> bool:
        return level >= MAY_READ if (level := self.rules.agents(node)) else self.rules.default

    def agent_write(self, node: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.agents(node)) else self.rules.default

    def dial(self, identity: str) -> bool:
        """Returns True if a person with these rules gets leaves of this name. No default policy applies."""
        return self.rules.dialled(identity) == MAY_WRITE

    def dial_any(self) -> bool:
        return self.rules.dialled.any_allow(MAY_WRITE) == MAY_WRITE

    def event_read(self, name: str) -> bool:
        return level >= MAY_READ if (level := self.rules.events(name)) else self.rules.default

    def event_write(self, name: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.events(name)) else self.rules.default

    def intention_default_allow(self) -> bool:
        return self.rules.default

    def intention_read(self, service: str) -> bool:
        rules = self.rules.intentions
        level = rules.any_allow(MAY_READ) if service == "*" else rules(service)
        return level >= MAY_READ if level else self.rules.default

    def intention_write(self, service: str) -> bool:
        rules = self.rules.intentions
        level = rules.all_allow(MAY_WRITE) if service == "*" else rules(service)
        return level == MAY_WRITE if level else self.rules.default

    def key_list(self, prefix: str) -> bool:
        return level >= MAY_LIST if (level := self.rules.keys(prefix)) else self.rules.default

    def key_read(self, key: str) -> bool:
        return level >= MAY_READ if (level := self.rules.keys(key)) else self.rules.default

    def key_read_all(self, prefix: str) -> bool:
        """Returns True if every key below `prefix` is readable."""
        return self.rules.keys.all_readable_below(prefix, default_allow=self.rules.default)

    def key_read_any(self, prefix: str) -> bool:
        """Returns True if any key below `prefix` may be readable."""
        return self.rules.keys.has_scopes(prefix, default_allow=self.rules.default)

    def key_scopes(self, prefix: str) -> list[NameScope]:
        """Returns the parts below `prefix` that may have readable keys, in order and without overlap.

        Each key must still be checked with `key_read`.
        """
        return self.rules.keys.scopes(prefix, default_allow=self.rules.default)

    def key_write(self, key: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.keys(key)) else self.rules.default

    def key_write_prefix(self, prefix: str) -> bool:
        """Returns True if no rule prevents writing any key that begins with `prefix`."""
        over = self.rules.keys.longest_prefix(prefix)
        if over not in (NO_RULE, MAY_WRITE):
            return False
        if self.rules.keys.has_unwritable_below(prefix):
            return False
        return over == MAY_WRITE or self.rules.default

    def keyring_read(self) -> bool:
        return self.rules.keyring >= MAY_READ if self.rules.keyring else self.rules.default

    def keyring_write(self) -> bool:
        return self.rules.keyring == MAY_WRITE if self.rules.keyring else self.rules.default

    def secret_keys_read(self) -> bool:
        """Returns False if config entries that hold a secret key are hidden from the token.

        That takes an explicit `keyring = "deny"`. Proxies and replication need those entries, so a token that
        writes a service or the mesh is exempt.
        """
        is_denied = self.rules.keyring == level_of(DENY)
        return not is_denied or self.service_write_any() or self.mesh_write()

    def mesh_read(self) -> bool:
        return self.rules.mesh >= MAY_READ if self.rules.mesh else self.operator_read()

    def mesh_write(self) -> bool:
        return self.rules.mesh == MAY_WRITE if self.rules.mesh else self.operator_write()

    def node_read(self, node: str) -> bool:
        return level >= MAY_READ if (level := self.rules.nodes(node)) else self.rules.default

    def node_read_any(self) -> bool:
        return self.rules.nodes.any_from(MAY_READ, default_allow=self.rules.default)

    def node_write(self, node: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.nodes(node)) else self.rules.default

    def operator_read(self) -> bool:
        return self.rules.operator >= MAY_READ if self.rules.operator else self.rules.default

    def operator_write(self) -> bool:
        return self.rules.operator == MAY_WRITE if self.rules.operator else self.rules.default

    def peering_read(self) -> bool:
        return self.rules.peering >= MAY_READ if self.rules.peering else self.operator_read()

    def peering_write(self) -> bool:
        return self.rules.peering == MAY_WRITE if self.rules.peering else self.operator_write()

    def prepared_query_read(self, name: str) -> bool:
        return level >= MAY_READ if (level := self.rules.queries(name)) else self.rules.default

    def prepared_query_write(self, name: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.queries(name)) else self.rules.default

    def reads_all(self, *resources: Listed) -> bool:
        """Returns True if the token may read these resources under every name."""
        return self.rules.wholly_readable.issuperset(resources)

    def reads_whole_catalog(self) -> bool:
        """Returns True if no node and no service is hidden from the token."""
        return self.reads_all(*CATALOG)

    def service_read(self, service: str) -> bool:
        return level >= MAY_READ if (level := self.rules.services(service)) else self.rules.default

    def service_read_any(self) -> bool:
        return self.rules.services.any_from(MAY_READ, default_allow=self.rules.default)

    def service_write(self, service: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.services(service)) else self.rules.default

    def service_write_any(self) -> bool:
        """Returns True if the token may write any service."""
        return self.rules.services.any_allow(MAY_WRITE) == MAY_WRITE or (
            self.rules.default and not self.rules.services.longest_prefix("")
        )

    def session_read(self, node: str) -> bool:
        return level >= MAY_READ if (level := self.rules.sessions(node)) else self.rules.default

    def session_read_any(self) -> bool:
        return self.rules.sessions.any_from(MAY_READ, default_allow=self.rules.default)

    def session_write(self, node: str) -> bool:
        return level == MAY_WRITE if (level := self.rules.sessions(node)) else self.rules.default

    def snapshot(self) -> bool:
        return self.rules.acl == MAY_WRITE

    def writes_anything(self) -> bool:
        """Returns True if the token may change anything at all."""
        rules = self.rules
        if rules.default or MAY_WRITE in (rules.acl, rules.keyring, rules.mesh, rules.operator):
            return True
        named = (
            rules.agents, rules.events, rules.intentions, rules.keys, rules.nodes, rules.queries,
            rules.services, rules.sessions,
        )  # fmt: skip
        return any(names.any_allow(MAY_WRITE) == MAY_WRITE for names in named)


class DerivedAuthorizer(Authorizer):
    """Shares the compiled rules of another authorizer. Its subclasses override single checks."""

    def __init__(self, granted: Authorizer) -> None:
        self.rules = granted.rules


class AllowAll(Authorizer):
    """The authorizer of a system without ACLs. It skips the lookup of rules in the checks that scans make."""

    def __init__(self) -> None:
        super().__init__(PolicyRules(acl=WRITE), default_allow=True)

    @override
    def is_unrestricted(self) -> bool:
        return True

    @override
    def for_imported(self) -> Authorizer:
        return self

    @override
    def dial(self, identity: str) -> bool:
        return True

    @override
    def dial_any(self) -> bool:
        return True

    @override
    def node_read(self, node: str) -> bool:
        return True

    @override
    def service_read(self, service: str) -> bool:
        return True


class DownPolicy(Authorizer):
    """The authorizer of a token that no server could check, and that may therefore be invented."""

    @override
    def denial(
        self, error: MissingPermissionError, accessor: str | None = None
    ) -> PermissionDeniedError:
        return error.for_unchecked_token()

    @override
    def reports_filtering(self, token: str) -> bool:
        return False


@cache
def _catalog_reader(kind: type[Authorizer], *, nodes: bool, services: bool) -> Authorizer:
    """Tokens with equal permissions get the same object, so that they share cached results."""
    prefix: Rules = {
        Resource.NODE: (Rule("", READ if nodes else DENY),),
        Resource.SERVICE: (Rule("", READ if services else DENY),),
    }
    return kind(PolicyRules(prefix=prefix), default_allow=False)


def require_for_large_request(permissions: Authorizer) -> None:
    """Raises `PermissionDeniedError` unless the token may write something or read ACLs.

    Only such tokens need large requests.
    """
    if not permissions.writes_anything() and not permissions.acl_read():
        raise PermissionDeniedError


def authorizer(policies: Iterable[PolicyRules], *, default_allow: bool) -> Authorizer:
    """Creates the authorizer of a token with these policies."""
    return Authorizer(merge_rules(policies), default_allow=default_allow)


def agent_master(node: str) -> Authorizer:
    """Returns the authorizer of `acl.tokens.agent_master`.

    It is valid only on this agent, even without servers.
    """
    exact: Rules = {Resource.AGENT: (Rule(node, WRITE),)}
    prefix: Rules = {Resource.NODE: (Rule("", READ),)}
    return Authorizer(PolicyRules(exact=exact, prefix=prefix), default_allow=False)


EVERYTHING = AllowAll()
NOBODY = Authorizer(NO_RULES, default_allow=False)
"""The authorizer for calls that need no token."""
