"""A change of the ACLs reaches the watches that it concerns, and a token's change resolves no other token.

The oracle is a new read, after every agent has forgotten all tokens.
"""

import asyncio
import random
import re
from collections.abc import Callable
from itertools import product
from unittest.mock import AsyncMock

import pytest

from proconsul.domain.acl.types import TOKEN_ANONYMOUS_ID
from proconsul.net import tcp
from tests.sim.federation.layouts import (
    clients_in_both,
    one_server,
    starts_from,
    three_servers_and_client,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

RULES = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
QUERY = "/v1/catalog/services?stale"
"""A blocking query at the nearest server."""
VIEW = "/v1/health/service/consul?near="
"""A stream on a client, and a blocking query at the leader on a server."""
PROMPT_S = 3
BY_POLICY = {"Policies": [{"Name": "reads"}]}
BY_ROLE = {"Roles": [{"Name": "reader"}]}


class Watch:
    """Repeats a blocking query by HTTP until it is refused."""

    def __init__(self, machine: Machine, path: str, secret: str) -> None:
        self.machine = machine
        self.path = path
        self.secret = secret
        self.seen = 0, b""
        """The last status and body."""
        _ = machine.spawn(self._follow())

    def read_again(self) -> tuple[int, bytes]:
        response = self.machine.http("GET", self.path, token=self.secret)
        return response.status, response.body

    async def _follow(self) -> None:
        index = 0
        while self.seen[0] != 403:
            stream = await tcp.connect(("127.0.0.1", 8500), asyncio.get_running_loop().time() + 5)
            head = f"GET {self.path}&index={index} HTTP/1.0\r\nX-Consul-Token: {self.secret}\r\n"
            await stream.write(f"{head}\r\n".encode())
            response = b""
            while chunk := await stream.read():
                response += chunk
            stream.abort()
            self.seen = int(response.split()[1]), response.partition(b"\r\n\r\n")[2]
            found = re.search(rb"X-Consul-Index: (\d+)", response)
            index = int(found[1]) if found else 0


class History:
    """Tokens with the policy `reads`, directly or by a role, whose watches run on every machine."""

    def __init__(self, federation: Federation, seed: int) -> None:
        self._federation = federation
        self._rng = random.Random(seed)
        self._server = server = federation.server()
        self._policy = server.put("/v1/acl/policy", {"Name": "reads", "Rules": RULES})["ID"]
        self._role = server.put("/v1/acl/role", {"Name": "reader", **BY_POLICY})["ID"]
        self._links = {TOKEN_ANONYMOUS_ID: False, self._policy: True, self._role: True}
        """Whether each token, policy or role grants something."""
        self._tokens = [server.put("/v1/acl/token", links) for links in (BY_POLICY, BY_ROLE)]
        self._watches: list[Watch] = []
        self._watch("", *(token["SecretID"] for token in self._tokens))

    def play(self, change: Callable[[History], None]) -> bool:
        """Makes a change, and compares each watch with the oracle. Returns True if any watch saw it."""
        before = [watch.seen for watch in self._watches]
        change(self)
        self._federation.sleep(PROMPT_S)
        seen = [watch.seen for watch in self._watches]
        for machine in self._federation.machines.values():
            machine.wait(_forget_all(machine), unit="agent")
        for watch, response in zip(self._watches, seen, strict=True):
            assert response == watch.read_again(), (change.__name__, watch.machine, watch.path)
        self._watches = [watch for watch in self._watches if watch.seen[0] == 200]
        return seen != before

    def change_token(self) -> None:
        self._toggle_token(self._rng.choice(self._tokens)["AccessorID"])

    def change_anonymous_token(self) -> None:
        self._toggle_token(TOKEN_ANONYMOUS_ID)

    def change_policy(self) -> None:
        rules = RULES if self._toggle(self._policy) else ""
        self._server.put(f"/v1/acl/policy/{self._policy}", {"Name": "reads", "Rules": rules})

    def change_role(self) -> None:
        links = BY_POLICY if self._toggle(self._role) else {}
        self._server.put(f"/v1/acl/role/{self._role}", {"Name": "reader", **links})

    def replace_token(self) -> None:
        old = self._tokens.pop(self._rng.randrange(len(self._tokens)))
        self._tokens.append(new := self._server.put("/v1/acl/token", BY_ROLE))
        self._watch(new["SecretID"])
        assert self._server.http("DELETE", f"/v1/acl/token/{old['AccessorID']}")

    def delete_local_token(self) -> None:
        """The token belongs to the last datacenter, whose own leader writes it."""
        machine = list(self._federation.machines.values())[-1]
        token = machine.put("/v1/acl/token", {"Local": True, **BY_POLICY})
        self._watch(token["SecretID"], datacenter=machine.datacenter)
        assert machine.http("DELETE", f"/v1/acl/token/{token['AccessorID']}")

    def expire_token(self) -> None:
        self._watch(
            self._server.put("/v1/acl/token", {"ExpirationTTL": "1m", **BY_ROLE})["SecretID"]
        )
        self._federation.sleep(60)

    def _toggle(self, row_id: str) -> bool:
        self._links[row_id] = not self._links.get(row_id, True)
        return self._links[row_id]

    def _toggle_token(self, accessor: str) -> None:
        self._server.put(f"/v1/acl/token/{accessor}", BY_POLICY if self._toggle(accessor) else {})

    def _watch(self, *secrets: str, datacenter: str = "") -> None:
        machines = self._federation.of(datacenter) or self._federation.machines.values()
        self._federation.sleep(1)  # for replication
        new = [Watch(*case) for case in product(machines, (QUERY, VIEW), secrets)]
        self._federation.sleep(1)
        assert {watch.seen[0] for watch in new} == {200}
        self._watches += new


async def _forget_all(machine: Machine) -> None:
    machine.agent.core.acl.forget_all()


CHANGES = (
    History.change_token, History.change_anonymous_token, History.replace_token, History.delete_local_token,
    History.change_role, History.change_policy,
)  # fmt: skip


@starts_from(clients_in_both)
def test_each_change_reaches_the_watches_in_both_datacenters(federation: Federation) -> None:
    history = History(federation, 0)
    for change in CHANGES:
        assert history.play(change), change.__name__


@starts_from(one_server)
def test_the_watches_of_an_expired_token_are_refused(federation: Federation) -> None:
    assert History(federation, 0).play(History.expire_token)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(
    "_layout",
    [
        pytest.param(layout.__name__, marks=starts_from(layout))
        for layout in (three_servers_and_client, clients_in_both)
    ],
)
def test_watches_follow_a_generated_history(
    federation: Federation, _layout: str, seed: int
) -> None:
    history = History(federation, seed)
    changes = [*CHANGES * 3, History.expire_token]
    random.Random(seed).shuffle(changes)
    assert sum(map(history.play, changes)) > len(changes) / 2


@starts_from(one_server)
def test_the_write_of_a_token_resolves_only_that_token(federation: Federation) -> None:
    server = federation.server()
    changed, other = (server.put("/v1/acl/token", {}) for _ in range(2))
    for token in changed, other:
        Watch(server, QUERY, token["SecretID"])
    federation.sleep(PROMPT_S)
    watches = server.agent.core.acl.watches
    watches._resolve = resolve = AsyncMock(wraps=watches._resolve)
    server.put("/v1/acl/token", {})
    server.put(f"/v1/acl/token/{changed['AccessorID']}", {})
    federation.sleep(PROMPT_S)
    assert {call.args[0] for call in resolve.call_args_list} == {changed["SecretID"]}
