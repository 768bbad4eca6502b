"""What a secondary finds out about the primary and its own token before it deletes anything."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl import types as t
from proconsul.domain.errors import PermissionDeniedError
from proconsul.rpc import methods
from proconsul.server.replication.fingerprint import Fingerprint, fetch_fingerprint
from proconsul.server.replication.permissions import require_read_all
from proconsul.util.defaults import ANONYMOUS_SECRET
from tests.support.replication_support import MASTER, RULES, Datacenter, Pair

pytestmark = pytest.mark.virtual_time


async def primary_with(acl: dict[str, Any], **settings: Any) -> Datacenter:
    """Returns a prepared primary whose routines do not run."""
    primary = Pair(0, acl, **settings).primary
    await primary.start()
    await primary.stop()
    return primary


async def test_a_fingerprint_has_the_trust_domain_and_the_roots() -> None:
    primary = await primary_with({})
    seen = await fetch_fingerprint(primary.call, Fingerprint(), MASTER)
    assert (*seen.root_ids, seen.cluster_id) == primary.rows()["ca", "active"]


async def test_without_a_ca_and_acls_the_servers_count_once_there_was_an_entry() -> None:
    primary = await primary_with({"enabled": False}, connect_enabled=False)
    assert await fetch_fingerprint(primary.call, Fingerprint(), "") == Fingerprint()
    await primary.write("service-defaults", "db")
    seen = await fetch_fingerprint(primary.call, Fingerprint(), "")
    assert primary.raft.leader[0] in seen.fallback_ids


async def test_a_known_primary_that_has_got_acls_is_still_recognised_by_its_servers() -> None:
    primary = await primary_with({}, connect_enabled=False)
    await primary.write("service-defaults", "db")
    known = Fingerprint(fallback_ids=(primary.raft.leader[0],))
    assert not known.mismatch(await fetch_fingerprint(primary.call, known, MASTER))


async def test_a_site_without_a_token_has_the_permissions_of_the_anonymous_one() -> None:
    primary = await primary_with({}, connect_enabled=False)
    with pytest.raises(PermissionDeniedError):
        await require_read_all(primary.call, "dc1", "", "service")
    _, policy = await primary.new_token(RULES)
    anonymous = t.ACLToken(t.TOKEN_ANONYMOUS_ID, ANONYMOUS_SECRET, policies=[t.ACLLink(policy.id)])
    await primary.rpc(methods.ACL_TOKEN_SET, acl_token=anonymous)
    assert await require_read_all(primary.call, "dc1", "", "service")


async def test_the_primary_is_not_asked_for_its_default_if_the_tokens_rules_suffice() -> None:
    primary = await primary_with({}, connect_enabled=False)
    secret, _ = await primary.new_token(RULES)

    async def read(method: Any, request: Any) -> Any:
        assert method != methods.ACL_AUTHORIZE
        return await primary.call(method, request)

    assert await require_read_all(read, "dc1", secret, "service")


@pytest.mark.parametrize(
    ("emptied", "field"),
    [(methods.ACL_ROLE_RESOLVE, "roles"), (methods.ACL_POLICY_RESOLVE, "policies")],
)
async def test_the_nil_lists_of_consul_grant_nothing(emptied: Any, field: str) -> None:
    primary = await primary_with({}, connect_enabled=False)
    secret, _ = await primary.new_token(RULES)

    async def read(method: Any, request: Any) -> Any:
        if method == methods.ACL_AUTHORIZE:
            return None
        response = await primary.call(method, request)
        return replace(response, **{field: None}) if method == emptied else response

    with pytest.raises(PermissionDeniedError):
        await require_read_all(read, "dc1", secret, "service")


@pytest.mark.parametrize(("created_ns", "is_same"), [(1, True), (2, False)])
def test_between_datacenters_with_acls_only_the_time_of_their_creation_counts(
    created_ns: int, is_same: bool
) -> None:
    ours = Fingerprint("id", acls_created_ns=1)
    assert ours.is_same_federation(replace(ours, acls_created_ns=created_ns)) == is_same
