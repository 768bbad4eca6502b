"""What both forms of intentions share: actions, precedence, and permissions for single HTTP requests.

They follow `agent/structs/config_entry_intentions.go` of Consul 1.9 and later.
"""

from collections.abc import Iterable
from typing import Annotated

from msgspec import UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.source_names import ALL_BRANCHES

ALLOW = "allow"
DENY = "deny"
SOURCE_CONSUL = "consul"
SOURCE_DATACENTER = "datacenter"
"""The type of a source with a `Datacenter`. It shows when a reader without that field has dropped it."""
SOURCE_DESTINATION = "destination"
"""The type of a source with a `DestinationDatacenter` or a `DestinationGroup`, for the same reason."""


class IntentionHTTPHeaderPermission(GoStruct, frozen=True, gc=False):
    """A condition for one header. Exactly one of `present` and the patterns is set."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: str = ""
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    contains: Annotated[str, Capability.SCHEMA_1_22] = ""
    regex: str = ""
    invert: bool = False
    """An inverted condition also matches a request that lacks the header."""
    ignore_case: Annotated[bool, Capability.SCHEMA_1_22] = False


class IntentionHTTPPermission(GoStruct, frozen=True, gc=False):
    """A request matches if it fits everything that is set."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    header: list[IntentionHTTPHeaderPermission] | None = None
    methods: list[str] | None = None

    @property
    def named_path(self) -> str:
        """The path, prefix or expression. It is empty if the permission applies to all paths."""
        if self.path_prefix == "/":
            return ""
        return self.path_exact or self.path_prefix or self.path_regex

    @property
    def is_understood(self) -> bool:
        """False if a matcher is empty. Servers refuse those, so it had a field that we do not know."""
        return any(
            (self.path_exact, self.path_prefix, self.path_regex, self.header, self.methods)
        ) and all(
            any(
                (
                    header.present,
                    header.exact,
                    header.prefix,
                    header.suffix,
                    header.contains,
                    header.regex,
                )
            )
            for header in self.header or ()
        )


class IntentionJWTClaimVerification(GoStruct, frozen=True, gc=False):
    """The claim at `path`, a list of nested keys, must be the string `value`."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    path: list[str] | None = None
    value: str = ""


class IntentionJWTProvider(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    name: str = ""
    verify_claims: list[IntentionJWTClaimVerification] | None = None


class IntentionJWTRequirement(GoStruct, frozen=True, gc=False):
    """A request needs a valid token of one of the providers. Without providers, it needs none."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    providers: list[IntentionJWTProvider] | None = None


class IntentionPermission(GoStruct, frozen=True, gc=False):
    """Allows or denies the requests that match."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    action: str = ""
    http: IntentionHTTPPermission | None = None
    jwt: Annotated[IntentionJWTRequirement | None, Capability.SCHEMA_1_16] = field(
        default=None, name="JWT"
    )
    """A request that matches `http` is denied without such a token, whatever later permissions say."""


EVERY_REQUEST = IntentionPermission(ALLOW, IntentionHTTPPermission(path_prefix="/"))


def provider_names(
    jwt: IntentionJWTRequirement | UnsetType | None, permissions: Iterable[IntentionPermission] = ()
) -> set[str]:
    """Returns the names of the `jwt-provider` entries in a requirement and in permissions."""
    required = (jwt, *(permission.jwt for permission in permissions))
    return {provider.name for jwt in required if jwt for provider in jwt.providers or ()}


def precedence_of(source: tuple[str, str], destination: tuple[str, str]) -> int:
    """Returns 1 to 9. Each side is (namespace, name). An exact destination outranks an exact source."""
    return 1 + 3 * _exact(*destination) + _exact(*source)


def source_type(given: str, datacenter: str, *, is_scoped: bool) -> str:
    """Returns the type to store for a source. It never widens one that a reader has dropped a field of."""
    kind = given or SOURCE_CONSUL
    if is_scoped and kind in (SOURCE_CONSUL, SOURCE_DATACENTER if datacenter else SOURCE_CONSUL):
        return SOURCE_DESTINATION
    return SOURCE_DATACENTER if datacenter and kind == SOURCE_CONSUL else kind


def shuts_out(datacenter: str, name: str, *, denies_everything: bool) -> bool:
    """Returns True for a denial of all services of one datacenter. It has an exact source's precedence."""
    return denies_everything and name == "*" and datacenter not in ("", ALL_BRANCHES)


def breadth_of(datacenter: str, name: str) -> tuple[int, bool]:
    """Returns the key that orders sources of equal precedence. The narrowest one is the lowest."""
    return {"": 2, ALL_BRANCHES: 1}.get(datacenter, 0), bool(datacenter) and name == "*"


def _exact(namespace: str, name: str) -> int:
    if namespace == "*":
        return 0
    return 1 if name == "*" else 2
