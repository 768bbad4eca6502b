"""A branch gets only what it can read, and a restriction that it cannot read is a denial."""

from typing import Annotated, Any

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import GUARDED, OUTDATED, THIS_BUILD
from proconsul.domain.acl.requests import ACLAuthMethodSetRequest
from proconsul.domain.acl.types import ACLAuthMethod, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.branch_config.readable import DENIABLE_KINDS, readable_entries
from proconsul.domain.errors import DomainError
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.service_intentions import SourceIntention
from proconsul.domain.requirements import (
    guarded_needs,
    guarded_requirements,
    has_unreadable_restriction,
    may_be_guarded,
)
from proconsul.federation.branch_copies.forwarded_writes import check_branch_write
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.util.steps import run_to_completion
from tests.support.endpoint_support import ServerInMemory
from tests.support.filled_structs import filled

NEWER = Capability.WITHDRAWALS


class Source(SourceIntention, frozen=True, gc=False):
    hours: Annotated[str, NEWER] = ""
    owner: Annotated[str, NEWER, Tag.DROPPABLE] = ""


class Intentions(c.ServiceIntentionsConfigEntry, frozen=True, gc=False):
    hours: Annotated[str, NEWER] = ""


class RoutePolicy(c.RoutePolicyConfigEntry, frozen=True, gc=False):
    hours: Annotated[str, NEWER] = ""


def sent(*entries: c.ConfigEntry, known: Capability = OUTDATED.capabilities) -> list[Any]:
    return run_to_completion(readable_entries(entries, known))


def actions(entry: Intentions) -> list[tuple[str, str]]:
    return sorted((source.name, source.action) for source in sent(entry)[0].sources)


def test_only_the_source_with_an_unreadable_restriction_is_denied() -> None:
    sources = [
        Source("a", "allow", hours="9-17"),
        Source("a", "allow"),
        Source("b", "allow", owner="me"),
    ]
    assert actions(Intentions(name="web", sources=[*sources])) == [("a", "deny"), ("b", "allow")]


def test_an_unreadable_restriction_of_a_whole_entry_denies_all_callers() -> None:
    entry = Intentions(name="web", sources=[Source("a", "allow")], hours="9-17")
    assert actions(entry) == [("*", "deny"), ("a", "deny")]


def test_a_gateway_gets_no_route_while_a_policy_is_unreadable() -> None:
    route = c.HTTPRouteConfigEntry(name="wider")
    assert route in sent(route, RoutePolicy(name="admin"))
    assert route not in sent(route, RoutePolicy(name="admin", hours="9-17"))


@pytest.mark.parametrize("kind", c.ENTRY_TYPES)
def test_a_copy_needs_no_capability_that_the_branch_lacks(kind: str) -> None:
    entry = filled(c.ENTRY_TYPES[kind], str, "^$")
    assert sent(entry, known=THIS_BUILD.capabilities) == [entry]
    for missing in GUARDED:
        assert missing not in guarded_needs(guarded_requirements(sent(entry, known=~missing)))


def test_each_restriction_that_a_branch_may_lack_has_a_denial() -> None:
    kinds = [struct for kind, struct in c.ENTRY_TYPES.items() if kind not in DENIABLE_KINDS]
    copied = [struct for struct in kinds if entry_for(struct(meta={"branches": "*"}), "shop")]
    assert c.ServiceConfigEntry in copied
    # A branch that lacks the whole kind of groups gets no entry, and then cannot use their names.
    known = OUTDATED.capabilities | c.DatacenterGroupConfigEntry.NEEDS
    for struct in (*copied, ACLToken, ACLRole, ACLPolicy):
        assert not has_unreadable_restriction(filled(struct, str, "^$"), known), (
            f"An older branch would ignore a part of {struct.__name__}. If that allows nothing more, give"
            " the field Tag.DROPPABLE. Otherwise add a denial to domain/branch_config/readable.py"
        )


def test_no_field_of_intentions_is_withheld_while_their_sources_still_allow() -> None:
    """`entry_for` runs first, so the reduction could not turn such a field into a denial."""
    entry = filled(c.ServiceIntentionsConfigEntry, str, r"jwt|\.header\.|destination_")
    assert entry_for(entry, "shop").meta is None, (
        "Every branch would ignore these fields. List them in domain/branch_config/entries.py, or deny"
        " the sources there, as for JWT"
    )


@pytest.mark.ci
def test_an_older_branch_can_read_each_restriction_in_a_forwarded_write() -> None:
    # These two always go to the primary, which is never a branch.
    central = (methods.INTENTION_APPLY, methods.FEDERATION_REPEAT_DELETIONS)
    writes = [method for method in METHODS.values() if not (method.is_read or method in central)]
    requests = [
        filled(method.request, str, "^$") for method in writes if may_be_guarded(method.request)
    ]
    assert any(has_unreadable_restriction(request, Capability.NONE) for request in requests)
    refused = Capability.LOGIN_DEADLINES  # The next test shows it.
    for request in requests:
        assert not has_unreadable_restriction(request, OUTDATED.capabilities | refused), (
            f"An older branch would ignore a part of {type(request).__name__}. Give the field"
            " Tag.DROPPABLE, or send it with a new method, which that branch refuses"
        )


def test_a_deadline_of_logins_is_not_forwarded_to_a_branch_that_may_drop_it() -> None:
    server = ServerInMemory()
    server.confine()
    method = ACLAuthMethod(name="ci", max_expiration_time="2030-01-01T00:00:00Z")
    check_branch_write(server, server.datacenter, ACLAuthMethodSetRequest())
    with pytest.raises(DomainError, match="MaxExpirationTime"):
        check_branch_write(server, server.datacenter, ACLAuthMethodSetRequest(auth_method=method))
