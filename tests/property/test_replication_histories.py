"""Random valid histories in a primary, with outages, token changes, wipes and restores.

The secondary must converge, and must never lose a row that the primary kept. By default the seeds are fixed.
Each history runs with a primary that sends changes, with one that sends lists, and with one that alternates.

    FUZZ_SECONDS   runs for this long with random seeds
    FUZZ_SEED      repeats one history
"""

import asyncio
import logging
import os
import random
import time
from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from typing import Any

import pytest

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl import types as t
from proconsul.domain.errors import ForeignPrimaryError
from proconsul.domain.federation.states import FederationState
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.ca import config as ca_config
from proconsul.domain.mesh.ca.types import CAConfiguration
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.pki.certificates import key_pem_of
from proconsul.pki.mesh_keys import generate
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.state.config_graph import compiled
from proconsul.state.fsm import Fsm
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.errors import ProconsulError
from tests.support.previous_build import TOO_OLD
from tests.support.replication_support import MASTER, RULES, Datacenter, Pair, federated

SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
SERVICES = ("shop", "spare", "db", "web")
PROTOCOLS = ("tcp", "http", "http", "grpc")
LINKING = ("ingress-gateway", "service-router", "service-splitter", "service-resolver")
STAND_INS = {("service-defaults", name) for name in SERVICES}
"""A secondary may create these for a moment. If the primary lacks them, their deletion is no loss."""
WEAK_RULES = (
    'operator = "write"',
    'acl = "read"\noperator = "write"\nservice_prefix "s" { policy = "read" }',
    RULES + 'service "db" { policy = "deny" }',
    RULES + 'service_prefix "s" { policy = "read", intentions = "deny" }',
)


def random_entry(rng: random.Random) -> dict[str, Any]:
    def target() -> dict[str, str]:
        return {"Service": rng.choice(SERVICES), "ServiceSubset": rng.choice(("", "", "v1", "v2"))}

    name = rng.choice(SERVICES)
    protocol = rng.choice(PROTOCOLS)
    subsets = {subset: {} for subset in rng.sample(("v1", "v2"), rng.randint(0, 2))}
    listeners = [
        {"Port": port, "Protocol": rng.choice(("tcp", "http")), "Services": [{"Name": service}]}
        for port, service in enumerate(rng.sample(SERVICES, rng.randint(1, 2)), start=1)
    ]
    kind, name, fields = rng.choice((
        ("proxy-defaults", "global", {"Config": {"protocol": protocol}}),
        ("service-defaults", name, {"Protocol": protocol}),
        ("service-defaults", rng.choice(("solo", "SOLO")), {"Protocol": protocol}),
        ("service-resolver", name, {"Subsets": subsets}),
        ("service-resolver", name, {"Subsets": subsets, "Failover": {"*": target()}}),
        ("service-resolver", name, {"Redirect": target()}),
        ("service-splitter", name, {"Splits": [{"Weight": 50, **target()} for _ in range(2)]}),
        ("service-router", name, {"Routes": [{"Destination": target()}]}),
        ("ingress-gateway", rng.choice(("in", "edge")), {"Listeners": listeners}),
        ("terminating-gateway", "edge", {"Services": [{"Name": name}]}),
        ("service-intentions", name, {"Sources": [{"Name": rng.choice(SERVICES), "Action": "deny"}]}),
    ))  # fmt: skip
    return {"Kind": kind, "Name": name, **fields}


class History:
    """Makes the changes and the faults, and checks the secondary after each of its commits."""

    def __init__(self, pair: Pair, rng: random.Random, releases: list[Any]) -> None:
        self.pair = pair
        self.releases = releases
        self.rng = rng
        self.tokens: list[tuple[str, t.ACLPolicy]] = []
        self.ids = [pair.new_id() for _ in range(6)]
        self.is_foreign = False
        self.theirs = pair.primary.rows()
        self.ours = pair.secondary.rows()
        self.removed: set[Any] = set(STAND_INS)
        """The rows that the real primary has lacked at some time since the last convergence."""
        self.lost: set[Any] = set()
        self.backup = pair.primary.backup()
        pair.on_commit = self.observe

    def observe(self, datacenter: Datacenter) -> None:
        rows = datacenter.rows()
        if datacenter is self.pair.secondary:
            self.lost |= self.ours.keys() - rows.keys() - self.removed
            self.ours = rows
        elif not self.is_foreign:
            self.removed |= self.theirs.keys() - rows.keys()
            self.theirs = rows

    async def run(self) -> None:
        steps = [self.entries] * 6 + [self.intention] * 4 + [self.protocols, self.outage] * 2
        steps += [self.federation_state, self.rotate, self.restore, self.wipe, self.heal]
        if self.pair.primary.config.acl.enabled:
            steps += [self.policy, self.role, self.token, self.replication_token] * 2
        if len(self.releases) > 1:
            steps += [self.replace_primary] * 3
        for _ in range(60):
            with suppress(ProconsulError):  # The primary refuses changes that are not valid.
                await self.rng.choice(steps)()
            await asyncio.sleep(self.rng.choice((0, 0, 0.1, 2)))
            assert not self.lost
        await self.heal()
        assert not self.lost

    # -- changes

    async def change(self, op: str, entry: Any) -> None:
        """Consul checks only direct references. A change that breaks a longer chain is not valid either."""
        trial = Fsm()
        trial.restore(self.pair.primary.backup()[1])
        request = ConfigEntryRequest(op, "dc1", entry.normalize(), MASTER)
        trial.apply(1 << 40, encode_command(MessageType.CONFIG_ENTRY, request))
        with suppress(ProconsulError):
            for service in SERVICES:
                compiled(service, ChainEntries.of(trial.store.config_entries.find))
            method = methods.CONFIG_ENTRY_APPLY if op == "upsert" else methods.CONFIG_ENTRY_DELETE
            await self.pair.primary.call(method, request)

    async def entries(self) -> None:
        for op in self.rng.choices(("upsert", "delete"), (3, 1), k=6):
            await self.change(op, from_map(random_entry(self.rng)))

    async def protocols(self) -> None:
        """Removes the links between services, changes their protocol, and writes the links again."""
        stored = self.pair.primary.store.config_entries
        protocol = self.rng.choice(PROTOCOLS)
        links = [entry for kind in LINKING for entry in stored.all(kind).value]
        for entry in links:
            keeps = entry.kind != "service-splitter" and self.rng.random() < 0.5
            blank = from_map({"Kind": entry.kind, "Name": entry.name})
            await self.change("upsert" if keeps else "delete", blank)
        for name in SERVICES:
            defaults = {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
            await self.change("upsert", from_map(defaults))
        for entry in reversed(links):
            await self.change("upsert", entry)

    async def intention(self) -> None:
        rng = self.rng
        primary = self.pair.primary
        rows = primary.store.intentions.stored().value.rows
        op = rng.choice((ixn.CREATE, ixn.CREATE, ixn.UPDATE, ixn.DELETE)) if rows else ixn.CREATE
        row = ixn.Intention(
            id="" if op == ixn.CREATE else rng.choice(sorted(rows, key=lambda row: row.sides)).id,
            source_name=rng.choice((*SERVICES, "*")),
            destination_name=rng.choice(SERVICES),
            action=rng.choice(("allow", "deny")),
        )
        await primary.rpc(methods.INTENTION_APPLY, op=op, intention=row)

    def links(self, table: Any) -> list[t.ACLLink]:
        row = self.pair.primary.store.acl.by_name(table, self.rng.choice(("a", "ab", "c"))).value
        return [t.ACLLink(row.id)] if row else []

    async def named_row(self, table: Any, row: Any) -> None:
        """Creates, renames or deletes a policy or role. Two of the names have the same hash."""
        name, description = self.rng.choice((("a", "b"), ("ab", ""), ("c", "")))
        row_id = next((link.id for link in self.links(table)), "")
        rpc = self.pair.primary.rpc
        noun = table.noun
        if row_id and self.rng.random() < 0.3:
            await rpc(METHODS[f"ACL.{noun.title()}Delete"], **{f"{noun}_id": row_id})
        else:
            row = replace(row, id=row_id, name=name, description=description)
            await rpc(METHODS[f"ACL.{noun.title()}Set"], **{noun: row})

    async def policy(self) -> None:
        await self.named_row(POLICIES, t.ACLPolicy(rules=self.rng.choice(WEAK_RULES[:2])))

    async def role(self) -> None:
        await self.named_row(ROLES, t.ACLRole(policies=self.links(POLICIES)))

    async def token(self) -> None:
        """Accessors and secrets are used again, in other combinations."""
        rng = self.rng
        primary = self.pair.primary
        accessor = rng.choice(self.ids[:2])
        if create := rng.random() < 0.7:
            await primary.rpc(methods.ACL_TOKEN_DELETE, token_id=accessor)
        secret = rng.choice(self.ids[2:]) if create else ""
        row = t.ACLToken(accessor_id=accessor, secret_id=secret, roles=self.links(ROLES))
        await primary.rpc(methods.ACL_TOKEN_SET, acl_token=row, create=create)

    async def federation_state(self) -> None:
        op = self.rng.choice(("upsert", "upsert", "delete"))
        state = FederationState(self.rng.choice(("dc1", "dc3")))
        await self.pair.primary.rpc(methods.FEDERATION_STATE_APPLY, op=op, state=state)

    async def rotate(self) -> None:
        settings = {**ca_config.DEFAULTS, "PrivateKey": key_pem_of(generate())}
        config = CAConfiguration(provider="consul", config=settings)
        await self.pair.primary.rpc(methods.CONNECT_CA_CONFIGURATION_SET, config=config)

    # -- faults

    async def outage(self) -> None:
        match self.rng.randrange(4):
            case 0:
                self.pair.cut()
            case 1:
                self.pair.is_cut = False
            case 2:
                await self.pair.secondary.stop()
            case _:
                await self.pair.restart_secondary()

    async def replace_primary(self) -> None:
        self.pair.primary_release = self.rng.choice(self.releases)

    async def replication_token(self) -> None:
        """Sets another token, or weakens the last one just while the lists change."""
        rng = self.rng
        pair = self.pair
        if self.tokens and rng.random() < 0.5:
            pair.token, policy = self.tokens[-1]
            for rules in (RULES, rng.choice(WEAK_RULES), RULES):
                await pair.primary.rpc(methods.ACL_POLICY_SET, policy=replace(policy, rules=rules))
                await pair.primary.write("service-defaults", "solo")
                await asyncio.sleep(2 if rules == RULES else 0)
        else:
            self.tokens.append(await pair.primary.new_token(rng.choice((RULES, *WEAK_RULES))))
            pair.token = rng.choices((self.tokens[-1][0], "", "unknown"), (4, 1, 1))[0]

    async def restore(self) -> None:
        primary = self.pair.primary
        earlier, self.backup = self.backup, primary.backup()
        if self.rng.random() < 0.5:
            primary.restore(earlier)
            self.observe(primary)

    async def wipe(self) -> None:
        pair = self.pair
        backup = self.pair.primary.backup()
        self.is_foreign = True
        await pair.wipe_primary()
        await self.entries()
        if is_long := self.rng.random() < 0.5:
            await pair.restart_secondary()
            await asyncio.sleep(2)
            assert ForeignPrimaryError.MESSAGE in pair.secondary.problems()["intentions"]
        follows = is_long and self.rng.random() < 0.5
        if not follows:
            pair.primary.restore(backup)
        self.is_foreign = False
        self.observe(pair.primary)
        if follows:
            assert await pair.secondary.rpc(methods.OPERATOR_FOLLOW_PRIMARY)
            self.backup = pair.primary.backup()

    async def heal(self) -> None:
        pair = self.pair
        pair.is_cut = False
        pair.token = MASTER
        if not pair.secondary.loops["intentions"].status.running:
            await pair.restart_secondary()
        for _ in range(2):  # The second wait outlasts responses that are still in flight.
            await pair.converged(within_s=340)  # A restore may show only when a query times out.
        self.removed = STAND_INS - self.theirs.keys()


async def run_history(seed: int, releases: list[Any]) -> None:
    rng = random.Random(seed)
    acl = rng.choice(
        (
            {},
            {},
            {"default_policy": "allow"},
            {"enable_token_replication": False},
            {"enabled": False},
        )
    )
    async with federated(seed, acl, ca_config=rng.choice(({}, {"ClusterID": MASTER}))) as pair:
        pair.primary_release = releases[0]
        await History(pair, rng, releases).run()


def seeds() -> Iterator[int]:
    if seed := os.environ.get("FUZZ_SEED"):
        yield int(seed)
    elif SECONDS:
        deadline = time.monotonic() + SECONDS / 3
        while time.monotonic() < deadline:
            yield random.SystemRandom().randrange(1 << 32)
    else:
        yield from (*range(30), 2581214309, 3423703966)  # The last ones have found faults.


@pytest.mark.virtual_time
@pytest.mark.nightly
@pytest.mark.timeout(SECONDS + 900)
@pytest.mark.parametrize(
    "releases", [[THIS_BUILD], [TOO_OLD], [TOO_OLD, THIS_BUILD]], ids=["changes", "lists", "both"]
)
async def test_a_secondary_converges_and_never_loses_a_row_that_the_primary_kept(
    caplog: pytest.LogCaptureFixture, releases: list[Any]
) -> None:
    caplog.set_level(logging.INFO if "FUZZ_SEED" in os.environ else logging.CRITICAL, "proconsul")
    count = 0
    for seed in seeds():
        try:
            await run_history(seed, releases)
        except Exception as error:
            error.add_note(f"FUZZ_SEED={seed}")
            raise
        count += 1
    print(f"{count} histories")
