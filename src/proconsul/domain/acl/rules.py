"""The rules of ACL policies, and how they are merged (acl/policy.go).

`parse_rules` accepts the same texts as Consul's `NewPolicyFromSource`, with its errors. As there, unknown
keys have no effect, but `PolicyRules.warning` names them. If a rule is written twice, both are kept, and
`merge_rules` decides between them.
"""

from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple

from msgspec import Struct, field

from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote

DENY = "deny"
READ = "read"
LIST = "list"
WRITE = "write"
_LEVELS = frozenset({DENY, READ, LIST, WRITE})
_PRECEDENCE = {DENY: 4, WRITE: 3, LIST: 2, READ: 1}
NAMELESS = ("acl", "keyring", "operator", "mesh", "peering")
"""The resources without names. `mesh` and `peering` follow `operator` if no policy sets them."""


class Syntax(Enum):
    """`CURRENT` distinguishes exact names from prefixes.

    `LEGACY`, from before Consul 1.4, has only prefixes.
    """

    CURRENT = 0
    LEGACY = 1


class RulesError(ProconsulError):
    """The rules cannot be parsed. The text is Consul's."""


class InvalidLevelError(RulesError):
    """A rule has a level that does not exist. `explanation` says that without Go's notation."""

    def __init__(self, message: str, explanation: str) -> None:
        super().__init__(message)
        self.explanation = explanation


class Resource(Enum):
    """The subject of a rule: (key in the text, Go's type, Go's field for the name)."""

    AGENT = ("agent", "AgentRule", "Node")
    KEY = ("key", "KeyRule", "Prefix")
    NODE = ("node", "NodeRule", "Name")
    SERVICE = ("service", "ServiceRule", "Name")
    SESSION = ("session", "SessionRule", "Node")
    EVENT = ("event", "EventRule", "Event")
    QUERY = ("query", "PreparedQueryRule", "Prefix")
    DIAL = ("dial", "DialRule", "Name")
    """The identities under which a person may call. Consul ignores these rules."""

    # That of `Enum` is a Python function, and members are keys of dicts.
    __hash__ = object.__hash__

    def __init__(self, key: str, _go_type: str, _go_field: str) -> None:
        self.key = key


_SCOPED = frozenset({Resource.KEY, Resource.NODE, Resource.SERVICE})
"""Resources whose Go structs print a part that only Consul Enterprise uses."""


class Rule(NamedTuple):
    """The level for one name, or for all names that begin with it."""

    name: str
    policy: str
    intentions: str = ""
    """The level for the intentions of a service."""

    def shown(self, resource: Resource) -> str:
        """Returns the rule as Go's `%#v` prints it."""
        _, type_, name_field = resource.value
        shown = f"{name_field}:{go_quote(self.name)}, Policy:{go_quote(self.policy)}"
        if resource is Resource.SERVICE:
            shown += f", Intentions:{go_quote(self.intentions)}"
        if resource in _SCOPED:
            shown += ", EnterpriseRule:acl.EnterpriseRule{}"
        return f"&acl.{type_}{{{shown}}}"


type Rules = dict[Resource, tuple[Rule, ...]]


class PolicyRules(Struct, frozen=True):
    """All rules in a policy."""

    acl: str = ""
    keyring: str = ""
    operator: str = ""
    exact: Rules = field(default_factory=dict)
    prefix: Rules = field(default_factory=dict)
    mesh: str = ""
    peering: str = ""
    unknown: tuple[str, ...] = ()
    """The first keys in the text that have no meaning, such as `servce` or `service.intention`."""
    repeated: str = ""
    """A key that is assigned twice in one block. In a stored policy the last value counts."""
    garbled: str = ""
    """A name that was not written in UTF-8, so that its rule applies to nothing."""

    @property
    def levels(self) -> dict[str, str]:
        """The levels that are set for resources without names, by resource."""
        return {noun: level for noun in NAMELESS if (level := getattr(self, noun))}

    @property
    def warning(self) -> str:
        """A message about rules that have no effect; "" if there are none."""
        if self.garbled:
            return (
                f"the name {self.garbled!a} is garbled, so its rule neither allows nor denies anything."
                " Correct it, and save the rules as UTF-8"
            )
        keys = ", ".join(map(go_quote, self.unknown))
        return (
            keys
            and f"unknown keys in the rules neither allow nor deny anything: {keys}. Correct or remove them"
        )


NO_RULES = PolicyRules()


def is_level(policy: str, *, or_list: bool = False) -> bool:
    """Returns True if `policy` is a level. `list` is only a level if `or_list` is set, as for keys."""
    level = policy.lower()
    return level in _LEVELS and (or_list or level != LIST)


# --- several policies as one


def takes_precedence(policy: str, other: str) -> bool:
    """Returns True if the level `policy` wins over `other` from another policy: deny, write, list, read."""
    return _PRECEDENCE.get(policy.lower(), 0) > _PRECEDENCE.get(other.lower(), 0)


def merge_rules(policies: Iterable[PolicyRules]) -> PolicyRules:
    """Merges the policies of a token (acl/policy_merger.go)."""
    levels = dict.fromkeys(NAMELESS, "")
    exact: dict[Resource, dict[str, Rule]] = {resource: {} for resource in Resource}
    prefix: dict[Resource, dict[str, Rule]] = {resource: {} for resource in Resource}
    for policy in policies:
        for noun, level in policy.levels.items():
            if takes_precedence(level, levels[noun]):
                levels[noun] = level
        for merged, given in ((exact, policy.exact), (prefix, policy.prefix)):
            for resource, rules in given.items():
                if rules:
                    _merge_into(merged[resource], rules)
    return PolicyRules(
        exact={resource: tuple(rules.values()) for resource, rules in exact.items()},
        prefix={resource: tuple(rules.values()) for resource, rules in prefix.items()},
        unknown=(),
        **levels,
    )


def _merge_into(merged: dict[str, Rule], rules: Iterable[Rule]) -> None:
    for rule in rules:
        known = merged.setdefault(rule.name, rule)
        if known is rule:
            continue
        if takes_precedence(rule.policy, known.policy):
            known = known._replace(policy=rule.policy)
        if takes_precedence(rule.intentions, known.intentions):
            known = known._replace(intentions=rule.intentions)
        merged[rule.name] = known
