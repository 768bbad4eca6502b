"""The permission checks that endpoints make before they respond (`acl/authorizer.go`).

Every endpoint gets an `Authorizer`. Without ACLs, it is `AllowAll`.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol


class Scope(NamedTuple):
    """A name, or all names that begin with it."""

    name: str
    is_prefix: bool


class Authorizer(Protocol):
    """Answers what one token may do. True allows it. The default policy is already included.

    `..._any` returns False if nothing at all can be read, so that no rows need to be searched.
    """

    def is_unrestricted(self) -> bool:
        """Returns True if there are no ACLs, so that nobody has to ask further."""
        ...

    def acl_read(self) -> bool: ...
    def acl_write(self) -> bool: ...
    def agent_read(self, node: str) -> bool: ...
    def agent_write(self, node: str) -> bool: ...
    def event_read(self, name: str) -> bool: ...
    def event_write(self, name: str) -> bool: ...
    def intention_default_allow(self) -> bool: ...
    def intention_read(self, service: str) -> bool: ...
    def intention_write(self, service: str) -> bool: ...
    def key_list(self, prefix: str) -> bool: ...
    def key_read(self, key: str) -> bool: ...

    def key_read_any(self, prefix: str) -> bool:
        """Returns True if any key below `prefix` may be readable."""
        ...

    def key_scopes(self, prefix: str) -> list[Scope]:
        """Returns the parts below `prefix` that may have readable keys, in order and without overlap.

        Each key must still be checked with `key_read`.
        """
        ...

    def key_write(self, key: str) -> bool: ...
    def key_write_prefix(self, prefix: str) -> bool: ...
    def keyring_read(self) -> bool: ...
    def keyring_write(self) -> bool: ...
    def mesh_read(self) -> bool: ...
    def mesh_write(self) -> bool: ...
    def node_read(self, node: str) -> bool: ...
    def node_read_any(self) -> bool: ...
    def node_write(self, node: str) -> bool: ...
    def operator_read(self) -> bool: ...
    def operator_write(self) -> bool: ...
    def peering_read(self) -> bool: ...
    def peering_write(self) -> bool: ...
    def prepared_query_read(self, name: str) -> bool: ...
    def prepared_query_write(self, name: str) -> bool: ...
    def reads_whole_catalog(self) -> bool:
        """Returns True if no node and no service is hidden from the token."""
        ...

    def service_read(self, service: str) -> bool: ...
    def service_read_any(self) -> bool: ...
    def service_write(self, service: str) -> bool: ...
    def service_write_any(self) -> bool: ...
    def session_read(self, node: str) -> bool: ...
    def session_read_any(self) -> bool: ...
    def session_write(self, node: str) -> bool: ...
    def snapshot(self) -> bool: ...
    def writes_anything(self) -> bool:
        """Returns True if the token may change anything at all."""
        ...


class AllowAll:
    """The authorizer of a system without ACLs."""

    __slots__ = ()

    def is_unrestricted(self) -> bool:
        return True

    def acl_read(self) -> bool:
        return True

    def acl_write(self) -> bool:
        return True

    def agent_read(self, node: str) -> bool:
        return True

    def agent_write(self, node: str) -> bool:
        return True

    def event_read(self, name: str) -> bool:
        return True

    def event_write(self, name: str) -> bool:
        return True

    def intention_default_allow(self) -> bool:
        return True

    def intention_read(self, service: str) -> bool:
        return True

    def intention_write(self, service: str) -> bool:
        return True

    def key_list(self, prefix: str) -> bool:
        return True

    def key_read(self, key: str) -> bool:
        return True

    def key_read_any(self, prefix: str) -> bool:
        return True

    def key_scopes(self, prefix: str) -> list[Scope]:
        return [Scope(prefix, is_prefix=True)]

    def key_write(self, key: str) -> bool:
        return True

    def key_write_prefix(self, prefix: str) -> bool:
        return True

    def keyring_read(self) -> bool:
        return True

    def keyring_write(self) -> bool:
        return True

    def mesh_read(self) -> bool:
        return True

    def mesh_write(self) -> bool:
        return True

    def node_read(self, node: str) -> bool:
        return True

    def node_read_any(self) -> bool:
        return True

    def node_write(self, node: str) -> bool:
        return True

    def operator_read(self) -> bool:
        return True

    def operator_write(self) -> bool:
        return True

    def peering_read(self) -> bool:
        return True

    def peering_write(self) -> bool:
        return True

    def prepared_query_read(self, name: str) -> bool:
        return True

    def prepared_query_write(self, name: str) -> bool:
        return True

    def reads_whole_catalog(self) -> bool:
        return True

    def service_read(self, service: str) -> bool:
        return True

    def service_read_any(self) -> bool:
        return True

    def service_write(self, service: str) -> bool:
        return True

    def service_write_any(self) -> bool:
        return True

    def session_read(self, node: str) -> bool:
        return True

    def session_read_any(self) -> bool:
        return True

    def session_write(self, node: str) -> bool:
        return True

    def snapshot(self) -> bool:
        return True

    def writes_anything(self) -> bool:
        return True
