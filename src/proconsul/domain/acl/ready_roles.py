"""The three ready roles of people (docs/design/certificates.md). This module does no I/O.

Their rules deny almost nothing, because a denial would win over a person's other roles.
"""

from collections.abc import Collection
from typing import NamedTuple

from proconsul.domain.acl.types import IDENTITY_NAME

ROLE_PREFIX = "people-"
READ_ROLE = "people-read"
DIAL_ROLE = "people-dial"
ADMIN_ROLE = "people-admin"
DEFAULT_IDENTITY = "people"
IDENTITY_CHARS_MAX = 100
"""An identity is a part of its policy's name, which must fit into 128 characters."""
IDENTITY_RULE = "a name of lowercase letters, digits, - and _"

# Without the denial, the private keys in config entries would be readable.
_READ_RULES = """\
keyring = "deny"
operator = "read"
node_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
service_prefix "" { policy = "read", intentions = "read" }
session_prefix "" { policy = "read" }
"""


class ReadyRole(NamedTuple):
    """A role, and the rules of the policy that has the same name. None stands for `global-management`."""

    name: str
    description: str
    rules: str | None


def dialling_role(identity: str) -> ReadyRole:
    """Returns the role that reads, and dials as one identity. The caller has checked that name."""
    name = DIAL_ROLE if identity == DEFAULT_IDENTITY else f"{DIAL_ROLE}-{identity}"
    rules = f'{_READ_RULES}dial "{identity}" {{ policy = "write" }}\n'
    return ReadyRole(name, f"Reads, and dials as {identity}", rules)


READY_ROLES = (
    ReadyRole(READ_ROLE, "Reads the reports, the catalog and the config entries", _READ_RULES),
    dialling_role(DEFAULT_IDENTITY),
    ReadyRole(ADMIN_ROLE, "Administers everything", None),
)


def identity_of(role_name: str) -> str:
    """Returns the identity as which a ready role dials, or "" for any other role."""
    if role_name == DIAL_ROLE:
        return DEFAULT_IDENTITY
    identity = role_name.removeprefix(f"{DIAL_ROLE}-")
    return identity if identity != role_name else ""


def may_dial(role_names: Collection[str], identity: str) -> bool:
    """Returns True if one of these is a ready role that may dial as the identity."""
    return ADMIN_ROLE in role_names or identity in map(identity_of, role_names)


def ready_role(name: str) -> ReadyRole | None:
    """Returns the ready role that has this name, or None."""
    identity = identity_of(name)
    candidates = (dialling_role(identity),) if IDENTITY_NAME.fullmatch(identity) else READY_ROLES
    return next((role for role in candidates if role.name == name), None)
