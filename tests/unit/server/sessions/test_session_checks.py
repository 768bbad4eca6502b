"""Checks of the type `session`: their status, the sessions that depend on them, and who may set them."""

import asyncio
import random
import sys
import uuid
from typing import Any

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.catalog import types as c
from proconsul.domain.kv.session import Session, SessionRequest
from proconsul.domain.kv.txn import TxnCheckOp, TxnOp
from proconsul.domain.log.messages import MessageType
from proconsul.state.errors import StateError
from tests.support.digest_support import digests, restored
from tests.support.single_server import call, error_of, leading_server, new_token
from tests.support.state_support import World

SESSIONS = 'session "n1" { policy = "write" }'
NODE = 'node "n1" { policy = "write" }'
SERVICE = 'service "web" { policy = "write" }'


def session_check(check_id: str, name: str, **fields: Any) -> c.HealthCheck:
    definition = c.HealthCheckDefinition(session_name=name)
    return c.HealthCheck("n1", check_id, **{"type": "session", "definition": definition} | fields)


def register(world: World, *checks: c.HealthCheck, node: str = "n1") -> None:
    request = c.RegisterRequest(node=node, address="10.0.0.1", checks=list(checks))
    assert world.command(MessageType.REGISTER, request) is None


def create(world: World, name: str, *needed: str, node: str = "n1") -> str:
    session_id = str(uuid.UUID(int=world.index))
    session = Session(id=session_id, name=name, node=node, node_checks=list(needed))
    result = world.command(MessageType.SESSION, SessionRequest(op="create", session=session))
    return "" if isinstance(result, StateError) else result


def destroy(world: World, session_id: str) -> None:
    request = SessionRequest(op="destroy", session=Session(id=session_id))
    assert world.command(MessageType.SESSION, request) is None


def passing(world: World) -> set[str]:
    checks = world.fsm.store.tables.checks.get("n1", {})
    return {key for key, check in checks.items() if check.status == c.PASSING}


def test_a_check_follows_its_session_and_takes_the_dependent_ones_with_it() -> None:
    """consul-esm holds its leader's lock with a second session."""
    world = World()
    register(world, session_check("alive", "esm"))
    register(world, node="n2")
    create(world, "esm", node="n2")
    create(world, "ESM")
    assert not passing(world)
    health = create(world, "esm", "alive")
    leader = create(world, "leader", "alive")
    assert passing(world) == {"alive"}
    assert health not in world.fsm.store.catalog.check("n1", "alive").output

    world.fsm = restored(b"".join(world.fsm.snapshot()))
    destroy(world, health)
    assert not passing(world)
    assert leader not in world.fsm.store.tables.sessions


def test_the_type_alone_means_nothing_as_in_the_logs_of_earlier_releases() -> None:
    world = World()
    register(world, c.HealthCheck("n1", "alive", type="session"))
    assert not create(world, "", "alive")
    assert create(world, "")
    assert not passing(world)


def test_a_chain_of_sessions_may_be_longer_than_the_stack() -> None:
    world = World()
    count = sys.getrecursionlimit()
    register(world, *(session_check(str(at), str(at)) for at in range(count)))
    first = create(world, "0")
    for at in range(1, count):
        create(world, str(at), str(at - 1))
    assert len(passing(world)) == count
    destroy(world, first)
    assert (passing(world), world.fsm.store.tables.sessions) == (set(), {})


@pytest.mark.parametrize("seed", range(4))
def test_no_check_passes_without_its_session_and_a_restored_server_agrees(seed: int) -> None:
    rng = random.Random(seed)
    world = World()
    register(world)
    for _ in range(40):
        twin = World()
        twin.fsm = restored(b"".join(world.fsm.snapshot()))
        twin.index = world.index
        step = rng.random()
        for each in (world, twin):
            _change(each, random.Random(step))
        assert digests(world.fsm) == digests(twin.fsm)
        t = world.fsm.store.tables
        names = {session.name for session in t.sessions.values()}
        assert {t.checks["n1"][key].session_name for key in passing(world)} <= {"", *names}


def _change(world: World, rng: random.Random) -> None:
    check_id = rng.choice("abcA")
    name = rng.choice("xyz")
    sessions = sorted(world.fsm.store.tables.sessions)
    match rng.randrange(8):
        case 0 | 1:
            register(world, session_check(check_id, name))
        case 2:
            register(
                world, c.HealthCheck("n1", check_id, status=rng.choice([c.PASSING, c.CRITICAL]))
            )
        case 3:
            request = c.DeregisterRequest(node="n1", check_id=rng.choice([check_id] * 5 + [""]))
            world.command(MessageType.DEREGISTER, request)
            register(world)
        case 4 if sessions:
            destroy(world, rng.choice(sessions))
        case _:
            create(world, name, *rng.sample("abc", rng.randrange(2)))


@pytest.mark.parametrize(("service_id", "rules"), [("", NODE), ("web", SERVICE)])
async def test_only_a_token_for_both_the_check_and_the_session_can_tie_them(
    service_id: str, rules: str
) -> None:
    check = session_check("alive", "esm", service_id=service_id, service_name=service_id)
    session = Session(name="esm", node="n1")
    async with leading_server() as server:
        await call(server, "Catalog.Register", service=c.NodeService(service="web"))
        for_check = await new_token(server, rules)
        for_sessions = await new_token(server, SESSIONS)
        for_both = await new_token(server, f"{rules} {SESSIONS}")
        write = {"check": check, "skip_node_update": True}
        assert "session:write" in await error_of(
            server, "Catalog.Register", token=for_check, **write
        )
        ops = [TxnOp(check=TxnCheckOp("set", check))]
        assert (await call(server, "Txn.Apply", token=for_check, ops=ops)).errors

        # The session arrives while the check is not yet applied.
        errors = await asyncio.gather(
            error_of(server, "Catalog.Register", token=for_both, **write),
            error_of(server, "Session.Apply", token=for_sessions, session=session),
        )
        assert "Permission denied" in await error_of(
            server, "Session.Apply", token=for_sessions, session=session
        )
        assert not errors[0]
        assert server.store.catalog.check("n1", "alive").status == c.CRITICAL
        await call(
            server, "Session.Apply", token=for_sessions, session=Session(name="x", node="n1")
        )
        await call(server, "Session.Apply", token=for_both, session=session)
        assert server.store.catalog.check("n1", "alive").status == c.PASSING


async def test_a_check_that_would_not_follow_its_session_is_refused() -> None:
    async with leading_server() as server:
        for check in (session_check("a", ""), session_check("a", "esm", type="http")):
            assert "need each other" in await error_of(server, "Catalog.Register", check=check)
            result = await call(server, "Txn.Apply", ops=[TxnOp(check=TxnCheckOp("set", check))])
            assert "need each other" in result.errors[0].what
        consul = ServerMeta("s2", "s2", "dc1", ("127.0.0.1", 1), build="1.16.4")
        server.context.replicas.joining = consul
        error = await error_of(server, "Catalog.Register", check=session_check("a", "esm"))
        assert "cannot store Checks.Definition.SessionName" in error
