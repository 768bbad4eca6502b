"""The identities that may complete a handshake with a TCP service."""

from __future__ import annotations

import re

from hypothesis import given, strategies

from proconsul.domain.mesh.ca.spiffe import AgentId, SpiffeServiceId
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.rbac import allowed_identities

NAMES = strategies.text("ab-.+]é", min_size=1, max_size=4)


@given(strategies.sets(NAMES, max_size=30), NAMES)
def test_all_services_but_the_denied_ones_fit(denied: set[str], other: str) -> None:
    matchers = allowed_identities(ServiceAccess(dict.fromkeys(denied, False), others=True))

    def fits(uri: str) -> bool:
        return any(re.fullmatch(matcher.safe_regex.regex, uri) for matcher in matchers)

    for name in {
        other,
        *denied,
        *(name[:2] for name in denied),
        *(name + other for name in denied),
    }:
        assert fits(SpiffeServiceId("x.consul", "default", "dc1", name).uri) == (name not in denied)
    assert not fits(AgentId("x.consul", "dc1", other).uri)


def test_a_service_that_allows_nobody_has_a_matcher_because_none_would_allow_all() -> None:
    (matcher,) = allowed_identities(ServiceAccess({}, others=False))
    assert not any(re.search(matcher.safe_regex.regex, name) for name in ("", "nobody", "\n"))
