"""Finds the enrolled machine to which a token belongs, and limits the token to that machine.

All instances of a service, and all mesh gateways, register under one name. Consul's ACL rules cannot say
"this service, but only on this node", so one stolen token could change every instance and the service's
config entries. We add that limit whenever a token is resolved. It follows from the token's description, such
as `service:db token of enrolled node box1 in dc1`. So it needs no migration, and also holds for the tokens of
earlier releases and of restored snapshots. A description only restricts, and never grants a permission.

    kind of token     writes only on its own node      gets a leaf certificate for that name
    `service:db`      `db` and `db-sidecar-proxy`      yes, in its own datacenter
    `edge`            `edge`                           yes, in its own datacenter
    `gateway`         `mesh-gateway`                   no
    any other         it has no such limit             as its policies say

The own node is the one in the description, in any case of letters, and in that datacenter. A write that
concerns no node, such as that of a config entry, is denied for these names. All other permissions stay as
they are.
"""

import re
from collections.abc import Callable
from copy import replace
from typing import NamedTuple, override

from proconsul.domain.acl.authorizer import Authorizer, DerivedAuthorizer, Permission
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.enrolment.grants import service_kind, service_of
from proconsul.domain.enrolment.machines import (
    GATEWAY,
    GATEWAY_SERVICE,
    SERVICE_OF_ROLE,
    TOKEN_KINDS,
)
from proconsul.domain.errors import PermissionDeniedError
from proconsul.util.gocase import go_lower

LOCAL_PREFIX = "local "
"""Precedes the description of a branch's tokens. No other local token belongs to a machine."""
_KINDS = "|".join((*TOKEN_KINDS, service_kind(r"\S+")))
_DESCRIPTION = re.compile(rf"({_KINDS}) token of enrolled node (\S+) in (\S+)")


class TokenOwner(NamedTuple):
    """The machine to which a token was issued, and the kind of that token."""

    kind: str
    node: str
    datacenter: str

    @property
    def description(self) -> str:
        """How the token's description begins."""
        return f"{self.kind} token of enrolled node {self.node} in {self.datacenter}"

    @property
    def services(self) -> tuple[str, ...]:
        """The services that the token may write only on this machine."""
        if name := service_of(self.kind):
            return name, name + SIDECAR_SUFFIX
        return (SERVICE_OF_ROLE[self.kind],) if self.kind in SERVICE_OF_ROLE else ()


def owner_of(token: ACLToken) -> TokenOwner | None:
    """Returns the machine that a token's description names, with the node in lower case, or None.

    The description must begin with `KIND token of enrolled node NODE in DATACENTER`, and more text may follow
    after a space. A local token needs `local ` before that, and a global token must not have it.
    """
    if token.local != token.description.startswith(LOCAL_PREFIX):
        return None
    label = _DESCRIPTION.match(token.description.removeprefix(LOCAL_PREFIX))
    return TokenOwner(label[1], go_lower(label[2]), label[3]) if label else None


def as_local(token: ACLToken) -> ACLToken:
    """Returns a machine's global token as a local one, with the same secret, permissions and owner."""
    return replace(token, local=True, description=LOCAL_PREFIX + token.description).hashed()


def confined_to(token: ACLToken) -> TokenOwner | None:
    """Returns the owner if the token is that of a gateway, an edge or a service, and otherwise None."""
    owner = owner_of(token)
    return owner if owner and owner.services else None


class InstanceAuthorizer(DerivedAuthorizer):
    """The permissions of a gateway's, an edge's or a service's token in one datacenter.

    It denies `service:write` for the owner's `services`, whatever the policies in `granted` say. `on_node`
    lifts that for the token's own machine.
    """

    def __init__(self, granted: Authorizer, owner: TokenOwner, datacenter: str) -> None:
        super().__init__(granted)
        self._granted = granted
        self._owner = owner
        self._datacenter = datacenter

    @override
    def on_node(self, node: str) -> Authorizer:
        """Returns `granted` for the token's own node in its own datacenter, and otherwise itself."""
        is_own = self._owner == (self._owner.kind, go_lower(node), self._datacenter)
        return self._granted if is_own else self

    @override
    def on_own_node(self) -> Authorizer:
        return self.on_node(self._owner.node)

    @override
    def for_certificates(self) -> Authorizer:
        """Returns the permissions for requesting a leaf. A gateway's stay restricted even on its own node."""
        return self if self._owner.kind == GATEWAY else self.on_own_node()

    @override
    def service_write(self, service: str) -> bool:
        return service not in self._owner.services and super().service_write(service)

    @override
    def require(self, permission: Permission, *name: str) -> None:
        if (self._owner.kind, permission, *name) == (GATEWAY, "service:write", GATEWAY_SERVICE):
            raise PermissionDeniedError(
                f"the {self._owner.description} may only register the gateway of that node:"
                " enrol each gateway with an invitation"
            )
        super().require(permission, *name)


class AgentAuthorizer(DerivedAuthorizer):
    """The permissions of a machine's agent token, which also writes its declared devices on its own node.

    `serves(name)` is asked at each check, so a change of an entry ends none of the token's blocking queries.
    `serves(None)` asks for any device, whose proxy reads trust bundles and JWT providers like all others.
    """

    def __init__(
        self, granted: Authorizer, node: str, serves: Callable[[str | None], bool]
    ) -> None:
        super().__init__(granted)
        self._node = node
        self._with_devices = _WithDevices(granted, serves)

    @override
    def on_node(self, node: str) -> Authorizer:
        return self._with_devices if go_lower(node) == self._node else self

    @override
    def on_own_node(self) -> Authorizer:
        return self._with_devices

    @override
    def for_certificates(self) -> Authorizer:
        return self._with_devices

    @override
    def service_write_any(self) -> bool:
        return self._with_devices.service_write_any()


class _WithDevices(DerivedAuthorizer):
    def __init__(self, granted: Authorizer, serves: Callable[[str | None], bool]) -> None:
        super().__init__(granted)
        self._serves = serves

    @override
    def service_write(self, service: str) -> bool:
        return super().service_write(service) or self._serves(service.removesuffix(SIDECAR_SUFFIX))

    @override
    def service_write_any(self) -> bool:
        return super().service_write_any() or self._serves(None)
