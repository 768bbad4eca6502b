"""Both Python clients against our agents and Consul's: through a client agent, with mutual TLS and ACLs.

Set PROCONSUL_CONSUL_BIN to run them against another version of Consul.
"""

import io
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple

import pytest

from proconsul.client import (
    ApiError,
    Client,
    HeldLock,
    LockConflictError,
    LockLostError,
    LockTimeoutError,
    SettingsError,
    calls,
    models,
)
from proconsul.client.recipes.watch import PAUSE_S_MAX
from proconsul.domain.errors import AccessChoiceError, PermissionDeniedError
from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    until,
)
from tests.support.certs import TestAuthority
from tests.support.client_flavours import FLAVOURS, open_client
from tests.support.plugin_users import client_examples

pytestmark = [*needs_consul, pytest.mark.ci]

TOKEN = "5f0c1c1e-7f55-4a0b-9d53-0c1d1f6b1a11"


class ClientTarget(NamedTuple):
    server: AgentProcess
    agent: AgentProcess
    environment: dict[str, str]


@pytest.fixture(scope="module", params=[OURS, THEIRS], ids=["ours", "consul"])
def cluster(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClientTarget]:
    agents = Agents(tmp_path_factory.mktemp("client"))
    files = TestAuthority(agents.path).client("dc1")
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": TOKEN, "agent": TOKEN}}
    try:
        server = agents.server(
            request.param, "s1", acl=acl, primary_datacenter="dc1", session_ttl_min="1s"
        )
        until(lambda: server.get(f"/v1/acl/tokens?token={TOKEN}"))
        tls = {
            "ca_file": files.ca,
            "cert_file": files.certificate,
            "key_file": files.key,
            "verify_incoming_https": True,
            "ports": {"dns": -1, "https": 8501},
        }
        agent = agents.client(request.param, "c1", server, acl=acl, primary_datacenter="dc1", **tls)
        until(lambda: agent.get(f"/v1/health/node/c1?token={TOKEN}"))
        until(lambda: agent.get(f"/v1/acl/tokens?token={TOKEN}"))
        environment = {
            "CONSUL_HTTP_ADDR": f"https://{agent.address}:8501",
            "CONSUL_HTTP_TOKEN": TOKEN,
            "CONSUL_CACERT": files.ca,
            "CONSUL_CLIENT_CERT": files.certificate,
            "CONSUL_CLIENT_KEY": files.key,
            "CONSUL_TLS_SERVER_NAME": "client.dc1.consul",
        }
        yield ClientTarget(server, agent, environment)
    finally:
        agents.close()


@pytest.fixture(autouse=True)
def environment(cluster: ClientTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in cluster.environment.items():
        monkeypatch.setenv(name, value)


@pytest.fixture(params=FLAVOURS)
def client(request: Any, environment: None) -> Iterator[Client]:
    with open_client(request.param, None) as opened:
        yield opened


@pytest.fixture
def name() -> str:
    return f"n{uuid.uuid4().hex}"


def test_keys_are_written_listed_and_deleted(client: Client, name: str) -> None:
    key = f"{name}/a b?#%ü/c"
    assert (client.kv.get(key), client.kv.list(name), client.kv.keys(name)) == (None, [], [])
    assert client.kv.put(key, b"\0\xff", flags=2**63, cas=0)
    assert not client.kv.put(key, "late", cas=0)
    (entry,) = client.kv.list(name)
    assert (entry.key, entry.value, entry.flags, entry.session) == (key, b"\0\xff", 2**63, "")
    assert client.kv.keys(name, separator="/") == [f"{name}/"]
    assert not client.kv.delete(key, cas=1)
    assert client.kv.delete(name, recurse=True)
    assert client.kv.text(key) is None


def test_a_transaction_returns_its_errors(client: Client, name: str) -> None:
    create = models.TxnOperation(kv=models.KVTxnOp(verb="cas", key=name, value=b"x", index=0))
    assert not client.txn.apply([create]).errors
    assert [error.op_index for error in client.txn.apply([create]).errors] == [0]
    assert client.kv.text(name) == "x"


def test_false_means_false(client: Client) -> None:
    assert {member.name for member in client.agent.members(wan=False)} == {"s1", "c1"}


def test_errors_have_their_class_and_status(client: Client) -> None:
    with pytest.raises(PermissionDeniedError) as denial:
        client.using(token="").kv.put("a")
    assert denial.value.status == 403
    with pytest.raises(ApiError, match="413"):
        client.kv.put("large", bytes(600_000))
    with pytest.raises(ApiError):
        next(client.watch(calls.catalog.nodes(filter="no such ==")))


@pytest.mark.parametrize("flavour", FLAVOURS)
def test_a_certificate_for_another_name_is_refused(flavour: str) -> None:
    with (
        open_client(flavour, None, tls_server_name="other") as client,
        pytest.raises(SettingsError, match="not valid for"),
    ):
        next(client.watch(calls.kv.get("a")))


def test_a_watch_follows_a_key_from_before_its_creation(client: Client, name: str) -> None:
    values = client.watch(calls.kv.text(name))
    assert next(values) is None
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(next, values)
        client.kv.put(name, "a")
        assert waiting.result() == "a"
    client.kv.delete(name)
    assert next(values) is None


@pytest.mark.parametrize("limit", [1, 2])
def test_locks_contend_with_consuls_command(client: Client, name: str, limit: int) -> None:
    command = [*THEIRS, "lock", f"-n={limit}", "-pass-stdin"]
    with ExitStack() as others:
        for _ in range(limit - 1):
            others.enter_context(client.lock(name, limit=limit))
        with client.lock(name, limit=limit, timeout_s=0) as lock:
            refused = subprocess.run(
                [*command, "-timeout=50ms", name, "true"], capture_output=True, check=False
            )
            assert b"timeout during lock acquisition" in refused.stderr
            assert lock.is_held
        assert not lock.is_held
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([*command, name, "echo held; cat"], **pipes) as holder:
            assert holder.stdout.readline() == b"held\n"
            with pytest.raises(LockTimeoutError):
                others.enter_context(client.lock(name, limit=limit, timeout_s=0))
    assert lock.session not in [session.id for session in client.session.list()]


@pytest.mark.parametrize("limit", [1, 2])
def test_a_lock_leaves_no_key(client: Client, name: str, limit: int) -> None:
    with client.lock(name, limit=limit):
        assert client.kv.keys(name)
    assert not client.kv.keys(name)


def test_an_invalid_ttl_is_not_taken_for_an_outage(client: Client, name: str) -> None:
    with pytest.raises(ApiError, match="Invalid Session TTL"), client.lock(name, ttl_s=0.1):
        pass


def test_a_lock_overwrites_no_data(client: Client, name: str) -> None:
    client.kv.put(name, "data")
    with pytest.raises(LockConflictError), client.leadership(name, "a"):
        pass
    assert client.kv.text(name) == "data"


@pytest.mark.parametrize("wait_s", [0, 30])
def test_data_that_replaced_a_held_lock_outlasts_it(client: Client, name: str, wait_s: int) -> None:
    with suppress(LockLostError), client.leadership(name, "a") as held:
        client.kv.put(name, "data")
        held.lost.wait(wait_s)
    assert held.lost.is_set()
    assert client.kv.text(name) == "data"


def test_one_candidate_leads_at_a_time(client: Client, name: str) -> None:
    tokens = []

    def lead(candidate: str) -> str | None:
        with client.leadership(name, candidate) as term:
            tokens.append(term.fencing_token)
            return client.kv.leader(name)

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(lead, "abc")) == ["a", "b", "c"]
    assert tokens == sorted(set(tokens))
    assert client.kv.leader(name) is None


@pytest.mark.parametrize("limit", [1, 2])
def test_a_destroyed_session_is_reported(client: Client, name: str, limit: int) -> None:
    block = ExitStack()
    lock = block.enter_context(client.lock(name, limit=limit))
    assert client.session.info(lock.session)[0].node_checks == []
    client.session.destroy(lock.session)
    assert lock.lost.wait(60)
    with pytest.raises(LockLostError):
        block.close()
    assert not client.kv.keys(name)


def test_the_command_stops_its_child_when_the_lock_is_lost(name: str) -> None:
    command = [
        *OURS,
        "lock",
        "-verbose",
        "-shell=false",
        name,
        "sh",
        "-c",
        "echo held; exec sleep 100",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as holder, Client() as client:
        assert b"held\n" in iter(holder.stdout)
        client.kv.delete(name, recurse=True)
        assert b"Lock lost, killing child" in holder.stdout.read()


def test_a_holder_that_is_cut_off_knows_it_before_its_successor_starts(
    cluster: ClientTarget,
) -> None:
    with ExitStack() as stack, Client(f"{cluster.server.address}:8500") as successor:
        locks: dict[str, HeldLock] = {}
        for flavour in FLAVOURS:
            client = stack.enter_context(open_client(flavour, None))
            stack.enter_context(suppress(LockLostError))
            locks[flavour] = stack.enter_context(client.lock(flavour, ttl_s=2, lock_delay_s=0.001))
        cluster.agent.suspend()
        stack.callback(cluster.agent.resume)
        for flavour, lock in locks.items():
            with successor.lock(flavour):
                assert lock.lost.is_set()
    until(lambda: cluster.agent.get(f"/v1/health/node/c1?token={TOKEN}")[0]["Status"] == "passing")


def test_a_registration_lasts_as_long_as_its_block(client: Client, name: str) -> None:
    is_broken = threading.Event()
    healthy = map(len, client.watch(calls.health.service(name, passing=True)))
    with client.registration(
        name, port=80, ttl_s=0.6, is_healthy=lambda: not is_broken.is_set()
    ) as service_id:
        assert 1 in healthy
        ports = (
            service and service.port for service in client.watch(calls.agent.service(service_id))
        )
        assert next(ports) == 80
        client.agent.deregister_service(service_id)
        until(lambda: service_id in client.agent.services())
        is_broken.set()
        assert 0 in healthy
    assert service_id not in client.agent.services()
    assert None in ports


def test_the_examples_run() -> None:
    code = client_examples()
    assert code
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=100, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("cluster", [OURS], ids=["ours"], indirect=True)
def test_a_restore_raises_an_error_until_it_has_a_choice_about_access(client: Client) -> None:
    token = client.acl.create_token(description="leaked")
    snapshot = client.snapshot.save()
    client.acl.delete_token(token.accessor_id)
    with pytest.raises(AccessChoiceError, match="access=keep"):
        client.snapshot.restore(snapshot)
    (difference,) = client.snapshot.dry_run(snapshot).differences
    assert (difference.name, difference.gives_access) == (token.accessor_id, True)
    assert client.snapshot.restore(snapshot, access="keep").differences == [difference]
    assert client.snapshot.dry_run(snapshot).differences == [difference]


def test_a_watch_follows_a_restore(client: Client, name: str) -> None:
    snapshot = io.BytesIO()
    client.kv.put(name, "old")
    assert client.send(calls.snapshot.save(), into=snapshot).index
    client.kv.put(name, "new")
    values = client.watch(calls.kv.text(name))
    assert next(values) == "new"
    snapshot.seek(0)
    client.snapshot.restore(snapshot)
    time.sleep(PAUSE_S_MAX)  # otherwise Consul responds only at the end of the wait
    assert next(values) == "old"
