"""The token that a server has chosen at its enrolment is revoked with it (docs/design/envoy.md)."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.enrolment import tokens
from proconsul.enrolment.agent_ca import listing
from proconsul.server.acl.machine_tokens import before_write
from tests.support.listed_machines import leader_with
from tests.support.trust_values import machine, revocation

SERVER = machine("s3")
POD = machine("consul-server-0")
CLIENT = machine("c3", role="client")
ELSEWHERE = machine("s2", "dc2")


async def leader_with_token() -> Any:
    """Its token was created at the Unix time 100, and the time is now 200."""
    leader = await leader_with(SERVER, POD, CLIENT, ELSEWHERE)
    leader.unix_ns = lambda: 100 * 10**9
    await tokens.create_cluster_token(leader, "dc3", "secret")
    leader.unix_ns = lambda: 200 * 10**9
    return leader


def works(leader: Any, secret: str = "secret") -> bool:
    return not leader.membership.ledger.is_revoked(ACLToken(secret_id=secret))


@pytest.mark.parametrize("revoked", [SERVER, POD, CLIENT, ELSEWHERE])
async def test_the_token_and_its_replacement_are_revoked_with_any_server_of_their_datacenter(
    revoked: ListedMachine,
) -> None:
    leader = await leader_with_token()
    by_hand = ACLToken(
        accessor_id="a", secret_id="new", description="token of the Helm chart in dc3"
    )
    await before_write(leader, by_hand, None)
    await leader.membership.commit(
        *listing.revocations_of(leader.membership.current, revoked, 1, "")
    )
    assert works(leader) == works(leader, "new") == (revoked in (CLIENT, ELSEWHERE))


@pytest.mark.parametrize("roles", [("client",), ("gateway", "server")])
async def test_the_token_is_revoked_when_a_server_gives_up_its_role(roles: tuple[str, ...]) -> None:
    leader = await leader_with_token()
    rows = listing.token_revocations(leader.membership.ledger, SERVER, replace(SERVER, roles=roles))
    await leader.membership.commit(*rows)
    assert works(leader) == ("server" in roles)


@pytest.mark.parametrize(
    ("end", "at_s", "is_kept"),
    [
        (revocation(SERVER), 150, False),
        (Revocation(Revoked.KEY, POD.key_id), 150, False),
        (revocation(POD), 150, True),
        (revocation(SERVER), 100, True),
        (revocation(SERVER), 999, True),
        (revocation(CLIENT), 150, True),
        (revocation(ELSEWHERE), 150, True),
    ],
)
async def test_a_leader_deletes_a_token_that_an_older_release_has_left(
    end: Revocation, at_s: int, is_kept: bool
) -> None:
    leader = await leader_with_token()
    await leader.membership.commit(replace(end, at_s=at_s))
    await tokens.reconcile(leader)
    assert works(leader) == bool(leader.store.acl.token_by_secret("secret").value) == is_kept
