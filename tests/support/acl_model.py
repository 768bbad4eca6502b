"""The documented meaning of ACL rules, as an oracle that shares no logic with the authorizer."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from proconsul.domain.acl.authorizer import Authorizer, authorizer
from proconsul.domain.acl.rules import PolicyRules, Resource, Rule

LEVELS = ("deny", "read", "list", "write")
"""Each level includes the earlier ones."""
PRECEDENCE = ("read", "list", "write", "deny")
"""If two policies have the same rule, the later of these levels wins."""


@dataclass
class AclModel:
    """A token with one policy for each rule `(is_prefix, name, level)` about one resource."""

    resource: str
    rules: Sequence[tuple[bool, str, str]]
    default_allow: bool

    def allows(self, wanted: str, name: str) -> bool:
        """Decides by the exact rule, or else by the longest prefix, or else by the default policy."""
        matches = [
            (not is_prefix, len(rule), PRECEDENCE.index(level), LEVELS.index(level))
            for is_prefix, rule, level in self.rules
            if (name.startswith(rule) if is_prefix else name == rule)
        ]
        return max(matches)[-1] >= LEVELS.index(wanted) if matches else self.default_allow

    def names_below(self, prefix: str) -> list[str]:
        """Returns one name for each case that the rules can distinguish below a prefix."""
        stems = [prefix, *(name for _, name, _ in self.rules if name.startswith(prefix))]
        return [stem + suffix for stem in stems for suffix in ("", "~")]

    @cached_property
    def authorizer(self) -> Authorizer:
        """The real authorizer for the same rules."""
        resource = Resource[self.resource.upper()]
        policies = [
            PolicyRules(**{"prefix" if is_prefix else "exact": {resource: (Rule(name, level),)}})
            for is_prefix, name, level in self.rules
        ]
        return authorizer(policies, default_allow=self.default_allow)
