"""Creates authorizers from rules (acl/policy_authorizer.go, static_authorizer.go, chained_authorizer.go).

Consul asks a chain: first the token's policies, then the default policy. Here, the default policy is included
in the rules. Each question has one answer, from the rule with the exact name, or else with the longest
prefix.
"""

from __future__ import annotations

from collections.abc import Iterable

from proconsul.domain.acl.authorizer import AllowAll, Scope
from proconsul.domain.acl.rules import (
    DENY,
    LIST,
    NO_RULES,
    READ,
    WRITE,
    PolicyRules,
    Resource,
    Rule,
    Rules,
    merged_in_steps,
)
from proconsul.util.steps import Steps, finished

_LEVELS = {DENY: 1, READ: 2, LIST: 3, WRITE: 4}
_READ, _LIST, _WRITE = 2, 3, 4
_NONE = 0
"""No rule applies, so the default policy decides."""


def _level(policy: str) -> int:
    return _LEVELS.get(policy.lower(), _NONE)


class _Names:
    """The rules for one resource. Calling it returns the level for a name."""

    __slots__ = ("_exact", "_highest", "_lengths", "_prefix")

    def __init__(self, exact: Iterable[Rule], prefix: Iterable[Rule]) -> None:
        self._exact = {rule.name: _level(rule.policy) for rule in exact}
        self._prefix = {rule.name: _level(rule.policy) for rule in prefix}
        self._lengths = sorted({len(name) for name in self._prefix}, reverse=True)
        self._highest = max((*self._exact.values(), *self._prefix.values()), default=_NONE)

    def __call__(self, name: str) -> int:
        level = self._exact.get(name)
        if level is not None:
            return level
        return self.longest_prefix(name)

    def longest_prefix(self, name: str) -> int:
        """Returns the level of the longest matching prefix rule, regardless of exact rules."""
        for length in self._lengths:
            level = self._prefix.get(name[:length])
            if level is not None:
                return level
        return _NONE

    def below(self, prefix: str) -> Iterable[int]:
        """Returns the levels of all rules for names that begin with `prefix`."""
        for rules in (self._exact, self._prefix):
            yield from (level for name, level in rules.items() if name.startswith(prefix))

    def scopes(self, prefix: str, wanted: int, *, default_allow: bool) -> list[Scope]:
        """Returns the parts below `prefix` that are allowed `wanted`, except names with stricter rules."""
        if (self.longest_prefix(prefix) or default_allow * _WRITE) >= wanted:
            return [Scope(prefix, is_prefix=True)]
        allowed = sorted(
            (name, is_exact)
            for rules, is_exact in ((self._prefix, False), (self._exact, True))
            for name, level in rules.items()
            if level >= wanted and name.startswith(prefix)
        )
        found: list[Scope] = []
        for name, is_exact in allowed:
            if not (found and found[-1].is_prefix and name.startswith(found[-1].name)):
                found.append(Scope(name, not is_exact))
        return found

    def any_from(self, wanted: int, *, default_allow: bool) -> bool:
        """Returns True if there may be a name that is allowed `wanted`."""
        of_all = self._prefix.get("", _NONE) or default_allow * _WRITE
        return max(self._highest, of_all) >= wanted

    def any_allow(self, wanted: int) -> int:
        """Returns the level for the wildcard, if one matching rule is enough."""
        if any(level >= wanted for level in self.below("")):
            return _WRITE
        return self._prefix.get("", _NONE)

    def all_allow(self, wanted: int) -> int:
        """Returns the level for the wildcard, if no rule may deny it."""
        if any(level < wanted for level in self.below("")):
            return _LEVELS[DENY]
        return self._prefix.get("", _NONE)


def _intentions(rules: Iterable[Rule]) -> Iterable[Rule]:
    """Derives the rules for intentions.

    Whoever has access to a service may read them, but not change them.
    """
    for rule in rules:
        policy = rule.intentions or (READ if rule.policy in {READ, WRITE} else DENY)
        yield Rule(rule.name, policy)


class PolicyAuthorizer:
    """Answers for a token with these rules. `default_allow` decides if no rule applies."""

    __slots__ = (
        "_acl", "_agents", "_default", "_events", "_intentions", "_keyring", "_keys", "_nodes",
        "_operator", "_queries", "_services", "_sessions",
    )  # fmt: skip

    def __init__(self, rules: PolicyRules, *, default_allow: bool) -> None:
        def names(resource: Resource) -> _Names:
            return _Names(rules.exact.get(resource, ()), rules.prefix.get(resource, ()))

        self._default = default_allow
        self._acl, self._keyring = _level(rules.acl), _level(rules.keyring)
        self._operator = _level(rules.operator)
        self._agents = names(Resource.AGENT)
        self._events = names(Resource.EVENT)
        self._keys = names(Resource.KEY)
        self._nodes = names(Resource.NODE)
        self._queries = names(Resource.QUERY)
        self._services = names(Resource.SERVICE)
        self._sessions = names(Resource.SESSION)
        self._intentions = _Names(
            _intentions(rules.exact.get(Resource.SERVICE, ())),
            _intentions(rules.prefix.get(Resource.SERVICE, ())),
        )

    def is_unrestricted(self) -> bool:
        return False

    def acl_read(self) -> bool:
        return self._acl >= _READ

    def acl_write(self) -> bool:
        return self._acl == _WRITE

    def agent_read(self, node: str) -> bool:
        return level >= _READ if (level := self._agents(node)) else self._default

    def agent_write(self, node: str) -> bool:
        return level == _WRITE if (level := self._agents(node)) else self._default

    def event_read(self, name: str) -> bool:
        return level >= _READ if (level := self._events(name)) else self._default

    def event_write(self, name: str) -> bool:
        return level == _WRITE if (level := self._events(name)) else self._default

    def intention_default_allow(self) -> bool:
        return self._default

    def intention_read(self, service: str) -> bool:
        rules = self._intentions
        level = rules.any_allow(_READ) if service == "*" else rules(service)
        return level >= _READ if level else self._default

    def intention_write(self, service: str) -> bool:
        rules = self._intentions
        level = rules.all_allow(_WRITE) if service == "*" else rules(service)
        return level == _WRITE if level else self._default

    def key_list(self, prefix: str) -> bool:
        return level >= _LIST if (level := self._keys(prefix)) else self._default

    def key_read(self, key: str) -> bool:
        return level >= _READ if (level := self._keys(key)) else self._default

    def key_scopes(self, prefix: str) -> list[Scope]:
        return self._keys.scopes(prefix, _READ, default_allow=self._default)

    def key_write(self, key: str) -> bool:
        return level == _WRITE if (level := self._keys(key)) else self._default

    def key_write_prefix(self, prefix: str) -> bool:
        """Returns True if no rule prevents writing any key that begins with `prefix`."""
        over = self._keys.longest_prefix(prefix)
        if over not in (_NONE, _WRITE):
            return False
        if any(level != _WRITE for level in self._keys.below(prefix)):
            return False
        return over == _WRITE or self._default

    def keyring_read(self) -> bool:
        return self._keyring >= _READ if self._keyring else self._default

    def keyring_write(self) -> bool:
        return self._keyring == _WRITE if self._keyring else self._default

    def node_read(self, node: str) -> bool:
        return level >= _READ if (level := self._nodes(node)) else self._default

    def node_read_any(self) -> bool:
        return self._nodes.any_from(_READ, default_allow=self._default)

    def node_write(self, node: str) -> bool:
        return level == _WRITE if (level := self._nodes(node)) else self._default

    def operator_read(self) -> bool:
        return self._operator >= _READ if self._operator else self._default

    def operator_write(self) -> bool:
        return self._operator == _WRITE if self._operator else self._default

    def prepared_query_read(self, name: str) -> bool:
        return level >= _READ if (level := self._queries(name)) else self._default

    def prepared_query_write(self, name: str) -> bool:
        return level == _WRITE if (level := self._queries(name)) else self._default

    def reads_whole_catalog(self) -> bool:
        levels = (self._nodes.all_allow(_READ), self._services.all_allow(_READ))
        return all(level >= _READ if level else self._default for level in levels)

    def service_read(self, service: str) -> bool:
        return level >= _READ if (level := self._services(service)) else self._default

    def service_read_any(self) -> bool:
        return self._services.any_from(_READ, default_allow=self._default)

    def service_write(self, service: str) -> bool:
        return level == _WRITE if (level := self._services(service)) else self._default

    def service_write_any(self) -> bool:
        """Returns True if the token may write any service."""
        return self._services.any_allow(_WRITE) == _WRITE or (
            self._default and not self._services.longest_prefix("")
        )

    def session_read(self, node: str) -> bool:
        return level >= _READ if (level := self._sessions(node)) else self._default

    def session_read_any(self) -> bool:
        return self._sessions.any_from(_READ, default_allow=self._default)

    def session_write(self, node: str) -> bool:
        return level == _WRITE if (level := self._sessions(node)) else self._default

    def snapshot(self) -> bool:
        return self._acl == _WRITE

    def writes_anything(self) -> bool:
        if self._default or _WRITE in (self._acl, self._keyring, self._operator):
            return True
        named = (
            self._agents, self._events, self._intentions, self._keys, self._nodes, self._queries,
            self._services, self._sessions,
        )  # fmt: skip
        return any(_WRITE in names.below("") for names in named)


def authorizer(policies: Iterable[PolicyRules], *, default_allow: bool) -> PolicyAuthorizer:
    """Creates the authorizer of a token with these policies."""
    return finished(authorizer_in_steps(policies, default_allow=default_allow))


def authorizer_in_steps(
    policies: Iterable[PolicyRules], *, default_allow: bool
) -> Steps[PolicyAuthorizer]:
    """Creates the authorizer of a token with these policies, in steps."""
    merged = yield from merged_in_steps(policies)
    return PolicyAuthorizer(merged, default_allow=default_allow)


def agent_master(node: str) -> PolicyAuthorizer:
    """Returns the authorizer of `acl.tokens.agent_master`.

    It is valid only on this agent, even without servers.
    """
    exact: Rules = {Resource.AGENT: (Rule(node, WRITE),)}
    prefix: Rules = {Resource.NODE: (Rule("", READ),)}
    return PolicyAuthorizer(PolicyRules(exact=exact, prefix=prefix), default_allow=False)


EVERYTHING = AllowAll()
NOBODY = PolicyAuthorizer(NO_RULES, default_allow=False)
"""The authorizer for calls that need no token."""
