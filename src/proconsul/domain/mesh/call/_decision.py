"""The result of `access.decide`."""

from copy import replace
from enum import StrEnum

from msgspec import Struct

from proconsul.domain.mesh.call._grants import Grant, effective_rules
from proconsul.domain.mesh.call._requests import remaining_rules
from proconsul.domain.mesh.call.call_access import CallAccess
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionPermission
from proconsul.domain.mesh.intentions.types import ALLOW, Intention


class Reason(StrEnum):
    """The rule that has decided. All after the first three deny."""

    INTENTION = "intention"
    """The intention allows or denies the whole connection."""
    PERMISSIONS = "permissions"
    """The intention's permissions or JWT decide each request."""
    DEFAULT = "default"
    """No intention matches, so the default policy decides."""
    OTHER_SPELLING = "other-spelling"
    """The intention restricts the caller's name with other capitals."""
    UNSUPPORTED_CONDITION = "unsupported-condition"
    MISSING_JWT_PROVIDER = "missing-jwt-provider"
    REMOVED_DATACENTER = "removed-datacenter"
    UNNAMED_BRANCH = "unnamed-branch"
    """The call leaves a branch, and no intention names that branch or all branches."""
    UNNAMED_PERSON = "unnamed-person"
    """Only `*` or the default policy would admit the caller, which is a personal identity."""
    NEEDS_HTTP = "needs-http"
    """The intention has permissions or a JWT, but the callee's proxy does not see requests."""
    NEEDS_ENVOY = "needs-envoy"
    """The call leaves a branch, and only Envoy can tell which CA has signed the caller's certificate."""
    PORT_PERMISSIONS = "port-permissions"
    """The call is for a further port of a device, and the intention has permissions or a JWT."""
    PORT_AUTHORIZER = "port-authorizer"
    """The call is for a further port of a device whose first port has an authorizer."""


class Decision(Struct, frozen=True):
    """Whether a call is allowed, and why."""

    reason: Reason
    intention: Intention | None
    """The intention that decides. With `UNNAMED_PERSON`, the one from `*` that admits other callers."""
    grant: Grant

    @property
    def access(self) -> CallAccess:
        """The result. Permissions that together allow every request count as `ALLOWED`."""
        if isinstance(self.grant, bool):
            return CallAccess.ALLOWED if self.grant else CallAccess.DENIED
        allows = {rule.action == ALLOW for rule in self.rules}
        if len(allows) > 1:
            return CallAccess.DEPENDS
        return CallAccess.ALLOWED if True in allows else CallAccess.DENIED

    @property
    def is_allowed(self) -> bool:
        """True if every request is allowed."""
        return self.access is CallAccess.ALLOWED

    @property
    def allows_connection(self) -> bool:
        """True if the call is allowed without a look at its requests."""
        return self.grant is True

    @property
    def rules(self) -> list[IntentionPermission]:
        """The permissions that a request can reach, in order. The last one matches every request."""
        return effective_rules(self.grant)

    def for_request(self, path: str, method: str) -> Decision:
        """Returns the decision for one HTTP request. Pass "" for a part that is unknown.

        It still depends on the request if a rule about headers or a JWT may decide.
        """
        if isinstance(self.grant, bool):
            return self
        return replace(self, grant=tuple(remaining_rules(self.grant, path, method)))
