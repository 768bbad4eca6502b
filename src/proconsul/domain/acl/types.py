"""The rows of the ACL system (`agent/structs/acl.go`): tokens, policies, roles, and what refers to them.

Their hashes, with which replication detects differences, are Consul's (`SetHash`). Secrets are in
`secret_id` and in the `config` of auth methods. `domain.acl.requests` has the requests and responses.
"""

import hashlib
import re
from collections.abc import Iterator
from copy import replace
from functools import cache
from operator import attrgetter
from typing import Annotated, Any

from msgspec import UNSET, Raw, UnsetType
from msgspec.structs import force_setattr

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import (
    NIL,
    ZERO_TIME,
    GoStruct,
    Int64,
    Uint64,
    bytes_of,
    is_nil,
    raw_bytes,
)
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.fields import Tag
from proconsul.util import defaults
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time

POLICY_MANAGEMENT_ID = "00000000-0000-0000-0000-000000000001"
POLICY_READ_ONLY_ID = "00000000-0000-0000-0000-000000000002"
TOKEN_ANONYMOUS_ID = defaults.TOKEN_ANONYMOUS_ID
RESERVED_PREFIX = "00000000-0000-0000-0000-0000000000"
"""IDs with this prefix belong to the system."""

TYPE_CLIENT = "client"
TYPE_MANAGEMENT = "management"
"""The types of tokens before Consul 1.4. Current tokens have none."""

ID_SECRET = "secret"
ID_ACCESSOR = "accessor"
"""The fields by which a token can be looked up."""

REDACTED = "<hidden>"
"""Replaces a secret that the reader may not see."""

IDENTITY_NAME = re.compile(r"[a-z0-9]([a-z0-9_-]{0,254}[a-z0-9])?")
ROLE_NAME = re.compile(r"[A-Za-z0-9_-]{1,256}")
POLICY_NAME = re.compile(r"(?=.{1,128}\Z)[A-Za-z0-9_-]+(/[A-Za-z0-9_-]*)?")
AUTH_METHOD_NAME = re.compile(r"[A-Za-z0-9_-]{1,128}")

_HASH_BYTES = 32

MANAGEMENT_RULES = """
acl = "write"
agent_prefix "" {
	policy = "write"
}
event_prefix "" {
	policy = "write"
}
key_prefix "" {
	policy = "write"
}
keyring = "write"
node_prefix "" {
	policy = "write"
}
operator = "write"
query_prefix "" {
	policy = "write"
}
service_prefix "" {
	policy = "write"
	intentions = "write"
}
session_prefix "" {
	policy = "write"
}"""
"""The rules of the built-in policy, which are compared byte by byte."""


class ACLLink(GoStruct, frozen=True, gc=False):
    """A reference to a policy or role. Only the ID is stored. The name is looked up when it is read."""

    id: str = ""
    name: str = ""


class ACLServiceIdentity(GoStruct, frozen=True, gc=False):
    """Gives all permissions that a service needs, in the named datacenters, or in all if none is named."""

    service_name: str = ""
    datacenters: Annotated[list[str] | None, Tag.OMIT_EMPTY] = None


class ACLNodeIdentity(GoStruct, frozen=True, gc=False):
    """Gives all permissions that the agent on a node needs."""

    node_name: str = ""
    datacenter: str = ""


class ACLTemplateVariables(GoStruct, frozen=True, gc=False):
    """The values that are put into a template."""

    name: str = ""

    def __bool__(self) -> bool:
        """Empty variables count as none, so JSON and the digests of replicas omit them."""
        return bool(self.name)


class ACLTemplatedPolicy(GoStruct, frozen=True, gc=False):
    """Gives the permissions of a template, in the named datacenters, or in all if none is named."""

    template_name: str = ""
    template_variables: Annotated[ACLTemplateVariables | None, Tag.OMIT_EMPTY] = None
    datacenters: Annotated[list[str] | None, Tag.OMIT_EMPTY] = None

    def __post_init__(self) -> None:
        """Replaces nil, because a secondary of Consul 2.0.4 crashes when it replicates a row with that."""
        if self.template_variables is None:
            force_setattr(self, "template_variables", ACLTemplateVariables())

    @property
    def name(self) -> str:
        """The value of the variable `name`, or ""."""
        return self.template_variables.name if self.template_variables else ""


type TemplatedPolicies = Annotated[
    list[ACLTemplatedPolicy] | UnsetType | None, Tag.OMIT_EMPTY, Capability.TEMPLATED_POLICIES
]


type TokenName = Annotated[str | UnsetType, Tag.OMIT_EMPTY | Tag.DROPPABLE, Capability.TOKEN_NAMES]


class ACLToken(GoStruct, frozen=True, gc=False):
    """A token. `type` and `rules` exist only in tokens from before Consul 1.4."""

    accessor_id: str = ""
    secret_id: str = ""
    description: str = ""
    policies: Annotated[list[ACLLink] | None, Tag.OMIT_EMPTY] = None
    roles: Annotated[list[ACLLink] | None, Tag.OMIT_EMPTY] = None
    service_identities: Annotated[list[ACLServiceIdentity] | None, Tag.OMIT_EMPTY] = None
    node_identities: Annotated[list[ACLNodeIdentity] | None, Tag.OMIT_EMPTY] = None
    templated_policies: TemplatedPolicies = UNSET
    type: Annotated[str, Tag.NO_JSON] = ""
    rules: Annotated[str, Tag.OMIT_EMPTY, Capability.LEGACY_ACLS] = ""
    local: bool = False
    auth_method: Annotated[str, Tag.OMIT_EMPTY] = ""
    raw_expiration_time: Annotated[Raw, Tag.OMIT_EMPTY] = NIL
    expiration_ttl_ns: Annotated[Int64, Tag.OMIT_EMPTY] = 0
    raw_create_time: Raw = ZERO_TIME
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    name: TokenName = UNSET

    @property
    def expires_ns(self) -> int | None:
        """The expiration time in Unix nanoseconds; None if it never expires. Raises `WireError`."""
        if is_nil(self.raw_expiration_time):
            return None
        moment = decode_time(bytes_of(self.raw_expiration_time))
        return None if moment == ZERO_TIME_NS else moment

    @property
    def link_ids(self) -> list[str]:
        """The IDs of its policies and roles."""
        return [link.id for link in (*(self.policies or ()), *(self.roles or ()))]

    @property
    def created_ns(self) -> int:
        """The creation time in Unix nanoseconds. Raises `WireError`."""
        return decode_time(bytes_of(self.raw_create_time))

    def is_expired(self, now_ns: int) -> bool:
        """Returns True if the token has expired at `now_ns` (Unix nanoseconds)."""
        moment = self.expires_ns
        return moment is not None and moment < now_ns

    @property
    def legacy(self) -> bool:
        """Returns True for a token from before Consul 1.4 that contains its rules."""
        return bool(self.rules)

    def uses_new_fields(self) -> bool:
        """Returns True if the API from before Consul 1.4 must not change this token."""
        return bool(
            self.policies
            or self.service_identities
            or self.node_identities
            or self.roles
            or self.templated_policies
            or not self.type
            or self.expires_ns is not None
            or self.expiration_ttl_ns
            or self.auth_method
        )

    def hashed(self) -> ACLToken:
        """Returns the token with a hash of the fields that users set."""
        own = self.description, self.type, self.rules, "local" if self.local else "global"
        links = (link.id for link in (*(self.policies or ()), *(self.roles or ())))
        return replace(self, raw_hash=_hash(*own, *links, *_identity_fields(self), self.name or ""))


class ACLTokenListStub(GoStruct, frozen=True, gc=False):
    """A token in a list. Lists of Consul 1.8 have no secrets."""

    accessor_id: str = ""
    secret_id: Annotated[str | UnsetType, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = UNSET
    description: str = ""
    policies: Annotated[list[ACLLink] | None, Tag.OMIT_EMPTY] = None
    roles: Annotated[list[ACLLink] | None, Tag.OMIT_EMPTY] = None
    service_identities: Annotated[list[ACLServiceIdentity] | None, Tag.OMIT_EMPTY] = None
    node_identities: Annotated[list[ACLNodeIdentity] | None, Tag.OMIT_EMPTY] = None
    templated_policies: TemplatedPolicies = UNSET
    local: bool = False
    auth_method: Annotated[str, Tag.OMIT_EMPTY] = ""
    raw_expiration_time: Annotated[Raw, Tag.OMIT_EMPTY] = NIL
    raw_create_time: Raw = ZERO_TIME
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    legacy: Annotated[bool, Tag.OMIT_EMPTY] = False
    name: TokenName = UNSET


class ACLPolicy(GoStruct, frozen=True, gc=False):
    """Rules that are valid in the named datacenters, or in all if none is named.

    `syntax` 1 is the legacy one.
    """

    id: str = ""
    name: str = ""
    description: str = ""
    rules: str = ""
    syntax: Annotated[Int64, Tag.NO_JSON, Capability.LEGACY_ACLS] = 0
    datacenters: Annotated[list[str] | None, Tag.OMIT_EMPTY] = None
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    def hashed(self) -> ACLPolicy:
        """Returns the policy with a hash of the fields that users set."""
        digest = _hash(self.name, self.description, self.rules, *(self.datacenters or ()))
        return replace(self, raw_hash=digest)


class ACLPolicyListStub(GoStruct, frozen=True, gc=False):
    """A policy without its rules."""

    id: str = ""
    name: str = ""
    description: str = ""
    datacenters: list[str] | None = None
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ACLRole(GoStruct, frozen=True, gc=False):
    """A name for a group of policies and identities."""

    id: str = ""
    name: str = ""
    description: str = ""
    policies: Annotated[list[ACLLink] | None, Tag.OMIT_EMPTY] = None
    service_identities: Annotated[list[ACLServiceIdentity] | None, Tag.OMIT_EMPTY] = None
    node_identities: Annotated[list[ACLNodeIdentity] | None, Tag.OMIT_EMPTY] = None
    templated_policies: TemplatedPolicies = UNSET
    raw_hash: Raw = NIL
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    def hashed(self) -> ACLRole:
        """Returns the role with a hash of the fields that users set."""
        links = (link.id for link in self.policies or ())
        digest = _hash(self.name, self.description, *links, *_identity_fields(self))
        return replace(self, raw_hash=digest)


class ACLBindingRule(GoStruct, frozen=True, gc=False):
    """Decides which roles or identities a login with an auth method gives."""

    id: str = ""
    description: str = ""
    auth_method: str = ""
    selector: str = ""
    bind_type: str = ""
    bind_name: str = ""
    bind_vars: Annotated[
        ACLTemplateVariables | UnsetType | None, Tag.OMIT_EMPTY, Capability.TEMPLATED_POLICIES
    ] = UNSET
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class ACLAuthMethod(GoStruct, frozen=True, gc=False):
    """Another system whose credentials can be exchanged for tokens."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    type: Annotated[str, Tag.KEEP_EMPTY] = ""
    display_name: str = ""
    description: str = ""
    max_token_ttl_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    token_locality: str = ""
    token_name_format: TokenName = UNSET
    config: Annotated[dict[str, Any] | None, Tag.KEEP_EMPTY] = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def is_global(self) -> bool:
        """True if its tokens are valid in all datacenters."""
        return self.token_locality == "global"


class ACLAuthMethodListStub(GoStruct, frozen=True, gc=False):
    """An auth method without its configuration."""

    name: str = ""
    type: str = ""
    display_name: Annotated[str, Tag.OMIT_EMPTY] = ""
    description: Annotated[str, Tag.OMIT_EMPTY] = ""
    max_token_ttl_ns: Annotated[
        DurationString, Tag.OMIT_EMPTY | Tag.JSON_FIRST, Capability.SCHEMA_1_16
    ] = 0
    token_locality: Annotated[str, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16] = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


def stub_of[Stub: (ACLTokenListStub, ACLPolicyListStub, ACLAuthMethodListStub)](
    row: ACLToken | ACLPolicy | ACLAuthMethod, type_: type[Stub]
) -> Stub:
    """Returns the form that lists have: a struct with some of the row's fields."""
    return type_(*_fields_of(type_)(row))


@cache
def _fields_of[Stub: (ACLTokenListStub, ACLPolicyListStub, ACLAuthMethodListStub)](
    type_: type[Stub],
) -> attrgetter[tuple[Any, ...]]:
    return attrgetter(*type_.__struct_fields__)


# --- hashes


def _hash(*fields: str) -> Raw:
    data = "".join(fields).encode("utf-8", "surrogateescape")
    return raw_bytes(hashlib.blake2b(data, digest_size=_HASH_BYTES).digest())


def _identity_fields(owner: ACLToken | ACLRole) -> Iterator[str]:
    for service in owner.service_identities or ():
        yield from (service.service_name, *(service.datacenters or ()))
    for node in owner.node_identities or ():
        yield from (node.node_name, node.datacenter)
    for policy in owner.templated_policies or ():
        yield from (policy.template_name, policy.name, *(policy.datacenters or ()))
