"""The `LoadBalancer` of a `service-resolver`: how a proxy chooses among the healthy instances."""

from collections.abc import Iterator

from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.util.goquote import go_quote as quote

RING_SIZE_MAX = 8 << 20
"""Envoy's limit, and its default for the maximum."""

# Callers and shared gateways spend memory on each entry of a ring, and time on each choice of a request.
MINIMUM_RING_SIZE_MAX = 1 << 18
CHOICE_COUNT_MAX = 1024

HASH_POLICIES = ("ring_hash", "maglev")
_POLICIES = ("round_robin", "least_request", "random", *HASH_POLICIES)
_FIELDS = ("header", "cookie", "query_parameter")


class RingHashConfig(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    minimum_ring_size: Uint64 = 0
    maximum_ring_size: Uint64 = 0


class LeastRequestConfig(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    choice_count: Uint32 = 0


class CookieConfig(GoStruct, frozen=True, gc=False):
    """With `session` or a TTL, the proxy creates the cookie if a request lacks it."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    session: bool = False
    ttl_ns: Int64 = 0
    path: str = ""


class HashPolicy(GoStruct, frozen=True, gc=False):
    """One input of the hash. If a `terminal` one is present, later ones are skipped."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    field: str = ""
    field_value: str = ""
    cookie_config: CookieConfig | None = None
    source_ip: bool = False
    terminal: bool = False

    def problems(self) -> Iterator[str]:
        """Yields what is wrong with the policy."""
        field = quote(self.field)
        cookie = self.cookie_config or CookieConfig()
        if self.field and self.field not in _FIELDS:
            yield f"{field} is not a supported field: use {', '.join(_FIELDS)}"
        if self.source_ip and self.field:
            yield f"A single hash policy cannot hash both a source address and a {field}"
        if self.field and not self.field_value:
            yield f"Field {field} was specified without a FieldValue"
        if self.field_value and not self.field:
            yield "FieldValue requires a Field to apply to"
        if self.cookie_config and self.field != "cookie":
            yield f"cookie_config provided for {field}"
        if cookie.session and cookie.ttl_ns:
            yield "a session cookie cannot have an associated TTL"
        if cookie.ttl_ns < 0:
            yield "TTL must be >= 0"
        if not (self.field_value + cookie.path).isprintable():
            yield "FieldValue and Path must contain only printable characters"


class LoadBalancer(GoStruct, frozen=True, gc=False):
    """Without a policy, instances take turns."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    policy: str = ""
    ring_hash_config: RingHashConfig | None = None
    least_request_config: LeastRequestConfig | None = None
    hash_policies: list[HashPolicy] | None = None

    @property
    def is_hash_based(self) -> bool:
        """True if equal requests go to the same instance."""
        return self.policy in HASH_POLICIES

    def problems(self) -> Iterator[str]:
        """Yields Consul's errors, and errors for values that Envoy would reject."""
        policy = quote(self.policy)
        bad = "Bad LoadBalancer configuration"
        if self.policy and self.policy not in _POLICIES:
            yield f"Bad LoadBalancer policy: {policy} is not supported: use {', '.join(_POLICIES)}"
        if ring := self.ring_hash_config:
            if self.policy != "ring_hash":
                yield f"{bad}. RingHashConfig specified for incompatible load balancing policy {policy}"
            if (
                not ring.minimum_ring_size
                <= (ring.maximum_ring_size or RING_SIZE_MAX)
                <= RING_SIZE_MAX
            ):
                yield f"{bad}: MinimumRingSize <= MaximumRingSize <= {RING_SIZE_MAX} must hold"
            elif ring.minimum_ring_size > MINIMUM_RING_SIZE_MAX:
                yield f"{bad}: MinimumRingSize must be at most {MINIMUM_RING_SIZE_MAX}"
        if least := self.least_request_config:
            if self.policy != "least_request":
                yield f"{bad}. LeastRequestConfig specified for incompatible load balancing policy {policy}"
            if least.choice_count == 1 or least.choice_count > CHOICE_COUNT_MAX:
                yield f"{bad}: ChoiceCount must be at least 2, and at most {CHOICE_COUNT_MAX}"
        if self.hash_policies and not self.is_hash_based:
            yield f"{bad}: HashPolicies specified for non-hash-based Policy: {policy}"
        for at, hashed in enumerate(self.hash_policies or ()):
            for problem in hashed.problems():
                yield f"Bad LoadBalancer HashPolicy[{at}]: {problem}"
