"""A differential fuzzer: no command stops a server, or makes our replica differ from real Consul's.

`command_mutations` derives the inputs from the structs. They take two routes: through the endpoints of the
leader of a mixed quorum, and straight into the log, which also reaches the commands that only leaders write.
`tests/current` runs the same tests with another fixture `consul`.

    FUZZ_SECONDS   of all tests together, with random seeds; without it, the seeds are fixed
    FUZZ_SEED      the first seed, to repeat a failure
"""

import base64
import http.client
import itertools
import json
import os
import random
import re
import time
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager
from copy import replace
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8, Release, consul_release
from proconsul.compat.rules import RULES_1_16
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.dev.waiting import WaitTimeoutError
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.log.commands import COMMAND_TYPES, adapt_command, check_command
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.requirements import command_requirements
from proconsul.state import virtual_ips
from proconsul.state.fsm import Fsm
from proconsul.util.errors import WireError
from proconsul.util.gocase import _LATER_CAPITALS
from proconsul.wire.msgpack import size_of_first
from proconsul.wire.netrpc import encode_request
from tests.interop.agent_support import (
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    until,
    version_of,
)
from tests.interop.command_mutations import (
    Field,
    encoded,
    fields_of,
    mutated,
    value_at,
    values_for,
    with_value,
    with_visible_change,
)
from tests.interop.command_samples import (
    CURRENT_SAMPLES,
    CURRENT_SETUP,
    ID,
    OTHER_ID,
    PEERING_SAMPLES,
    SAMPLES,
    SECRETS,
    SETUP,
    Sample,
)
from tests.interop.replica_support import (
    ConsulFollower,
    archive_of,
    assert_equal_replicas,
    differences,
    exchange,
    mixed_pair,
    saved_state,
)
from tests.support import protobuf_wire
from tests.support.digest_support import digests, restored

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0")) / 4
pytestmark = [*needs_consul, pytest.mark.timeout(300 + 2 * _SECONDS), pytest.mark.nightly]

ROUND = 25
"""The replicas are compared after so many requests."""
_CONSULS_OWN_PANIC = re.compile(r"radixIterator\)\.Next.*\n.*\n.*deleteServiceTxn")
"""Under any leader, Consul 1.8.7 may panic on deleting a service of two gateways, if one has a wildcard."""
_PANICKED = "Consul has panicked by itself"
_SETUP_INDEXES = range(1, len(CURRENT_SETUP) + 1)


@cache
def _fields(is_current: bool, *, of_requests: bool = False) -> list[list[Field]]:
    """Returns the fields of each sample that is a command, or the request of an RPC."""
    return [
        fields_of(sample, is_current=is_current)
        for sample in (CURRENT_SAMPLES if is_current else SAMPLES)
        if (sample.rpc if of_requests else sample.command is not None)
    ]


def _seeds(count: int) -> Iterator[random.Random]:
    """Yields the generator of each round."""
    deadline = time.monotonic() + _SECONDS
    seed = first = int(os.environ.get("FUZZ_SEED") or (time.time_ns() % 10**9 if _SECONDS else 1))
    while time.monotonic() < deadline if _SECONDS else seed < first + count:
        print(f"seed {seed}")
        yield random.Random(seed)
        seed += 1


def _summarize(capsys: pytest.CaptureFixture[str]) -> None:
    """Discards the output of a test that has passed, except for the number of its rounds."""
    output = capsys.readouterr().out
    if seeds := re.findall(r"seed (\d+)$", output, re.MULTILINE):
        print(
            f"{len(seeds)} rounds from seed {seeds[0]}; {output.count(_PANICKED)} ended in Consul's own panic"
        )


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return THEIRS


@pytest.fixture(scope="module")
def follower(
    tmp_path_factory: pytest.TempPathFactory, consul: tuple[str, ...]
) -> Iterator[ConsulFollower]:
    with closing(Agents(tmp_path_factory.mktemp("follower"))) as agents:
        found = ConsulFollower(agents, consul)
        yield found
        assert "panic:" not in (log := found.agent.log()), log


def _release(follower: ConsulFollower) -> Release:
    return consul_release(".".join(map(str, version_of(follower.agent.command))))


@contextmanager
def _unless_own_panic(consul: AgentProcess, *, leads: bool = False) -> Iterator[None]:
    """Suppresses a failure only if Consul has died of `_CONSULS_OWN_PANIC`, or of a request as the leader."""
    try:
        yield
    except AssertionError, OSError, http.client.HTTPException, WaitTimeoutError:
        log = consul.log()
        if not (_CONSULS_OWN_PANIC.search(log) or (leads and "\npanic: " in log)):
            raise
        print(_PANICKED)


def _assert_mutual_restore(follower: ConsulFollower, ours: bytes, theirs: bytes) -> None:
    fsm = Fsm()
    fsm.restore([theirs])
    follower.restore(ours)
    assert not (
        found := differences(
            b"".join(fsm.snapshot(_release(follower))), follower.state(), is_restored=True
        )
    ), "\n".join(found)


# -- straight into the log

_CHECKED_IDS = {
    MessageType.SESSION: [("Session", "ID")],
    MessageType.PREPARED_QUERY: [("Query", "ID")],
    MessageType.ACL_BOOTSTRAP: [("Token", "AccessorID")],
    MessageType.ACL_TOKEN_DELETE: [("TokenIDs", 0)],
    MessageType.ACL_POLICY_DELETE: [("PolicyIDs", 0)],
    MessageType.ACL_ROLE_DELETE: [("RoleIDs", 0)],
    MessageType.ACL_POLICY_SET: [("Policies", 0, "ID")],
    MessageType.ACL_BINDING_RULE_SET: [("BindingRules", 0, "ID")],
    MessageType.ACL_ROLE_SET: [("Roles", 0, "ID"), ("Roles", 0, "Policies", 0, "ID")],
    MessageType.ACL_TOKEN_SET: [
        ("Tokens", 0, "AccessorID"), ("Tokens", 0, "Policies", 0, "ID"), ("Tokens", 0, "Roles", 0, "ID"),
    ],
}  # fmt: skip
"""The endpoints of both programs make sure that these are UUIDs. The tests of quorums try other values."""


def _is_refused_by_endpoints(sample: Sample, body: Any) -> bool:
    """Returns True for values that only today's Consul is sensitive to. The tests of quorums try them."""
    if value_at(body, ("Roles", 0, "TemplatedPolicies")):  # No mutation is the name of a template.
        return True
    node = value_at(body, ("Ops", 0, "Node"))
    ids = (value_at(body, ("ID",)), value_at(node, ("Node", "ID")))
    if value_at(node, ("Verb",)) != "get" and any(id_ and not is_uuid(str(id_)) for id_ in ids):
        return True
    kind = value_at(sample.body, ("Entry", "Kind"))
    entry = value_at(body, ("Entry",))
    if kind == "service-intentions" or value_at(body, ("Mutation",)):
        return bool(re.search(r"'(Namespace|Partition)': '[^']", repr(body)))
    if kind == "jwt-provider":
        return "CaCertificateProviderInstance" in repr(entry)
    is_single = kind in ("mesh", "exported-services")
    return is_single and value_at(entry, ("Name",)) != sample.body["Entry"]["Name"]


def _proposed(sample: Sample, body: Any, release: Release = CONSUL_1_8) -> list[bytes]:
    """Returns the log entry that our leader makes beside `release`, or nothing if it refuses the request."""
    is_current = release is not CONSUL_1_8
    assert sample.command is not None
    for service in (value_at(body, ("Service",)), value_at(body, ("Ops", 0, "Service", "Service"))):
        if value_at(service, ("ID",)) and not value_at(service, ("Service",)):
            return []  # both programs' endpoints require a name
    for path in _CHECKED_IDS.get(sample.command, ()):
        if value_at(body, path[:-1]) and len(str(value_at(body, path))) != len(ID):
            return []
    if is_current and _is_refused_by_endpoints(sample, body):
        return []
    if sample.command is MessageType.SESSION and body["Op"] == "create" and body is not sample.body:
        new_id = uuid.uuid5(uuid.UUID(ID), ascii(body))  # leaders never use an ID twice
        body = with_value(body, ("Session", "ID"), str(new_id))
    if value_at(
        body, ("Tokens", 0, "Name")
    ):  # Leaders always set the hash. Only ours covers the name.
        body = with_value(body, ("Tokens", 0, "Hash"), "hash")
    try:
        request = decode(encoded(sample, with_visible_change(body)), COMMAND_TYPES[sample.command])
        if is_current:
            request = adapt_command(
                request, RULES_1_16, lambda: ServerSet("dc1", [ServerRelease("s2", release)])
            )
        data = encode_command(sample.command, request)[1:]
        check_command(sample.command, data)
    except WireError:
        return []
    if is_current and not all(release.has(needs) for _, needs in command_requirements(request)):
        return []
    return [bytes((sample.command,)) + data]


@pytest.fixture(scope="module")
def base(follower: ConsulFollower) -> bytes:
    """A snapshot with the rows that the samples refer to."""
    fsm = Fsm()
    for index, sample in enumerate(CURRENT_SETUP if follower.is_current else SETUP, 1):
        assert not isinstance(fsm.apply(index, _proposed(sample, sample.body)[0]), Exception)
    return b"".join(fsm.snapshot())


def _assigns_same_addresses(fsm: Fsm, command: bytes) -> bool:
    """Our leader does not propose this. It would raise an index here and in 1.16, but not in 2.0.4."""
    if command[0] != MessageType.UPDATE_VIRTUAL_IP:
        return False
    request = decode(command[1:], COMMAND_TYPES[command[0]])
    row = virtual_ips.find(
        fsm.store.tables, request.service.service_name.name, request.service.peer
    )
    return row is not None and set(row.manual_ips or ()) == set(request.manual_ips or ())


def _assert_same_effect(follower: ConsulFollower, base: bytes, commands: list[bytes]) -> None:
    fsm = Fsm()
    fsm.restore([base])
    follower.restore(base)
    applied: list[bytes] = []
    for command in commands:
        if _assigns_same_addresses(fsm, command):
            continue
        result = fsm.apply(follower.index + 1 + len(applied), command)
        # Consul panics at this. No leader proposes it, because each new peering gets a random ID.
        if "peering already exists with the ID" not in str(result):
            applied.append(command)
    follower.apply(applied)
    ours = b"".join(fsm.snapshot(_release(follower)))
    theirs = follower.state()
    assert not (found := differences(ours, theirs)), "\n".join(found)
    _assert_mutual_restore(follower, ours, theirs)
    # Consul 1.8.7 writes only its first auth method into a snapshot.
    lost = {} if follower.is_current else {"acl-auth-methods": ""}
    assert digests(fsm) | lost == digests(restored(theirs)) | lost


def test_every_command_type_that_consul_knows_has_a_sample() -> None:
    assert COMMAND_TYPES.keys() - {sample.command for sample in CURRENT_SAMPLES} == {
        MessageType.RECORD,  # never proposed beside Consul
        MessageType.SERVICE_INTENTIONS,
        MessageType.KEY_COPY,
        MessageType.ENTRY_TRANSACTION,
        MessageType.BATCH,
    }


@pytest.mark.timeout(1800)
def test_every_value_in_every_field_has_the_same_effect(
    follower: ConsulFollower, base: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    tried = set[tuple[object, ...]]()
    failures = []
    fields = [field for fields in _fields(follower.is_current) for field in fields]
    for field in fields:
        sample = field.sample
        place = (sample.command if len(field.path) < 3 else None, field.path[-3:], field.type)
        if place not in tried or (_SECONDS and not follower.is_current):
            tried.add(place)
            bodies = [
                with_value(sample.body, field.path, value) for value in values_for(field, [1])
            ]
            if commands := [
                command
                for body in bodies
                for command in _proposed(sample, body, _release(follower))
            ]:
                print(sample.command, field.path)
                try:
                    _assert_same_effect(follower, base, commands)
                except (AssertionError, OSError, http.client.HTTPException) as error:
                    panic = re.findall(r"^panic: .*", follower.agent.log(), re.MULTILINE)
                    failures.append(f"{sample.command!r} {field.path}: {panic} {error!s:.2000}")
                    if panic:
                        follower.restart()
    assert not failures, "\n".join(failures)
    _summarize(capsys)


def _imported(command: bytes) -> bytes:
    """Moves a registration or deregistration to a peer's catalog."""
    if command[0] not in (MessageType.REGISTER, MessageType.DEREGISTER):
        return command
    request = decode(command[1:], COMMAND_TYPES[command[0]])
    return command[:1] + encode(replace(request, peer_name="east"))


def test_random_histories_have_the_same_effect(
    follower: ConsulFollower, base: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    for rng in _seeds(100):
        commands = []
        for fields in rng.choices(rng.sample(_fields(follower.is_current), 10), k=ROUND):
            commands += _proposed(
                fields[0].sample, mutated(rng, fields, _SETUP_INDEXES), _release(follower)
            )
        if follower.is_current and rng.random() < 0.2:
            commands = [rng.choice((command, _imported(command))) for command in commands]
        with _unless_own_panic(follower.agent):
            _assert_same_effect(follower, base, commands)
            continue
        follower.restart()
    _summarize(capsys)


def histories_of_peerings_and_exports_have_the_same_effect(
    follower: ConsulFollower, base: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only `tests/current` runs this, because Consul 1.8 has no peering."""
    samples = [fields_of(sample, is_current=True) for sample in PEERING_SAMPLES]
    for rng in _seeds(100):
        commands = []
        for fields in rng.choices(rng.sample(samples, 25), k=2 * ROUND):
            sample = fields[0].sample
            body = mutated(rng, fields, _SETUP_INDEXES) if rng.random() < 0.4 else sample.body
            commands += _proposed(sample, body, _release(follower))
        _assert_same_effect(follower, base, commands)
    _summarize(capsys)


def unknown_fields_and_states_of_peerings_have_the_same_effect(
    follower: ConsulFollower, base: bytes
) -> None:
    field = protobuf_wire.field
    later = protobuf_wire.field(99, "later")
    name = field(1, peering_id := SECRETS[4]) + field(2, "north")
    remote = field(17, field(2, "dc9") + field(3, field(1, "eu") + later) + later)
    history = [
        (MessageType.PEERING_WRITE, field(1, name + field(4, b"") + field(6, 7) + remote + later)),
        (MessageType.PEERING_SECRETS_WRITE, field(1, peering_id) + field(2, field(1, ID) + later)),
        (MessageType.PEERING_TRUST_BUNDLE_WRITE, field(1, field(2, "north") + later)),
        (MessageType.PEERING_DELETE, field(1, "north")),
        (MessageType.PEERING_TERMINATE, field(1, peering_id)),
        (MessageType.PEERING_WRITE, field(1, name + field(6, -1) + field(17, later))),
        (MessageType.PEERING_WRITE, field(1, name + later) + field(2, later)),
    ]
    commands = [bytes((type_,)) + body + later for type_, body in history]
    for count in range(len(commands)):
        _assert_same_effect(follower, base, commands[: count + 1])


def histories_of_a_terminating_gateway_have_the_same_effect(
    follower: ConsulFollower, base: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul 1.16 copies the entry's virtual IPs to the instances, and tells nil from empty in both."""
    register = SETUP[0]
    entry = SETUP[-1]
    links = (None, [], *([{"Name": name}] for name in ("api", "API", "*", "exit", "other")))
    tagged = ({key: {"Address": "240.0.0.1"}} for key in ("lan", "consul-virtual:api"))
    values: dict[str, list[Any]] = {
        "Service": ["exit", "EXIT"],
        "Kind": ["terminating-gateway"] * 3 + [""],
        "TaggedAddresses": [None, {}, *tagged],
        "Tags": [None, []],
        "Meta": [None, {}],
        "Weights": [None, {"Passing": 1, "Warning": 1}],
        "Connect": [{}, {}, {"Native": True}, {"SidecarService": {}}],
    }
    for rng in _seeds(200):
        commands = []
        service = {key: rng.choice(some) for key, some in values.items()}
        for _ in range(rng.randrange(2, 10)):
            key = rng.choice(list(values))
            service |= {"ID": "exit", key: rng.choice(values[key])}
            write = with_value(entry.body, ("Entry", "Services"), rng.choice(links))
            steps = [
                (register, {"Node": "izmir", "SkipNodeUpdate": True, "Service": service}),
                (entry, write),
                (entry, entry.body | {"Op": "delete"}),
                (Sample(MessageType.DEREGISTER, {}), {"Node": "izmir", "ServiceID": "exit"}),
            ]
            commands += _proposed(*rng.choices(steps, (6, 6, 1, 1))[0], _release(follower))
        _assert_same_effect(follower, base, commands)
    _summarize(capsys)


def test_both_programs_take_the_same_letters_for_equal(
    follower: ConsulFollower, base: bytes
) -> None:
    letters = [
        char for char in map(chr, range(0x20000)) if char.lower() != char or char.upper() != char
    ]
    if follower.is_current:  # newer letters depend on the version of Go that built it
        letters = [char for char in letters if not re.match(f"[{_LATER_CAPITALS}]", char)]
    checks = [{"Node": "izmir", "CheckID": f"a{letter}"} for letter in letters]
    _assert_same_effect(follower, base, _proposed(SETUP[0], SETUP[0].body | {"Checks": checks}))


def test_spellings_of_names_have_the_same_effect(follower: ConsulFollower, base: bytes) -> None:
    register = SETUP[0]
    gateway = SETUP[-1]
    history = [
        (register, register.body | {"Service": {"ID": "second", "Service": "API"}}),
        (gateway, with_value(gateway.body, ("Entry", "Services"), [{"Name": "*"}])),
        (register, register.body),
        (register, {"Node": "İzmir", "ID": OTHER_ID}),
    ]
    _assert_same_effect(follower, base, [entry for step in history for entry in _proposed(*step)])
    history = [
        (register, with_value(register.body, ("Check", "ServiceID"), "API")),
        (Sample(MessageType.DEREGISTER, {}), {"Node": "izmir", "ServiceID": "api"}),
    ]
    _assert_same_effect(follower, base, [entry for step in history for entry in _proposed(*step)])


# -- through the leader of a quorum


def _send(leader: AgentProcess, rng: random.Random, sample: Sample, body: Any) -> bytes:
    """Sends a request by HTTP or RPC. Returns the response, which may be an error."""
    if sample.http and rng.random() < 0.5:
        method, target, *part = sample.http.split()
        text = json.dumps(_as_in_http(value_at(body, tuple(part))), ensure_ascii=False)
        try:
            return leader.request(method, target, text.encode(errors="surrogateescape"))[2]
        except http.client.RemoteDisconnected:
            if leader.ours:
                raise
            return b"Consul's handler panicked"
    request = encoded(sample, {"Datacenter": "dc1", "Token": "root"} | body)
    return ascii(exchange(leader, b"\0" + encode_request(sample.rpc, 1, request))).encode()


def _as_in_http(value: Any) -> Any:
    """JSON has bytes in base64, and the operations on keys have no `DirEnt`."""
    if isinstance(value, dict):
        found = {key: _as_in_http(item) for key, item in value.items()}
        entry = found.pop("DirEnt", None)
        return found | entry if isinstance(entry, dict) else found
    if isinstance(value, list):
        return list(map(_as_in_http, value))
    return base64.b64encode(value).decode() if isinstance(value, bytes) else value


_READS = (
    "health/state/any", "health/service/api", "health/connect/api", "catalog/services", "internal/ui/nodes",
    "session/list", "query", "connect/intentions", "acl/tokens", "acl/roles", "coordinate/nodes",
    "internal/federation-states", "config/proxy-defaults", "discovery-chain/api",
)  # fmt: skip
_POINTERS = re.compile(
    r"'(Query|Intention|State|Coord|Config|Entry|Node|Service)': None"
    r"|'(Ops|Checks|Sources|Permissions|Providers|Overrides|Locations|VerifyClaims|\w+Identities)': \[None"
)


def _harms_consul_itself(body: Any) -> bool:
    """Returns True for a request on which a Consul leader panics, or with which it damages its own state."""
    if "None" in repr(value_at(body, ("Entry", "Config")) or ""):
        return True
    intention = value_at(body, ("Ops", 0, "Intention"))
    is_empty = intention is not None and not value_at(intention, ("Intention",))
    return is_empty or r"\x00x" in repr(body) or bool(_POINTERS.search(repr(body)))


@pytest.mark.parametrize("ours_leads", [True, False], ids=["ours leads", "Consul leads"])
def test_no_request_harms_a_mixed_quorum(
    tmp_path: Path,
    follower: ConsulFollower,
    base: bytes,
    ours_leads: bool,
    capsys: pytest.CaptureFixture[str],
) -> None:
    seeds = _seeds(20)
    for attempt in itertools.count():
        with closing(Agents(tmp_path / str(attempt))) as agents:
            ours, theirs = mixed_pair(agents, ours_leads=ours_leads, consul=follower.agent.command)
            leader = ours if ours_leads else theirs
            with _unless_own_panic(theirs, leads=follower.is_current and not ours_leads):
                for _ in _rounds(leader, base, seeds, follower.is_current):
                    _assert_mutual_restore(follower, *assert_equal_replicas(ours, theirs))
                    _assert_readable(ours, theirs)
                assert "Traceback" not in (log := ours.log()), log[log.find("Traceback") :][:4000]
                assert ours.leader() == f"{leader.address}:8300"
                _summarize(capsys)
                return


def _rounds(
    leader: AgentProcess, base: bytes, seeds: Iterator[random.Random], is_current: bool
) -> Iterator[None]:
    """Sends the requests of each seed, and yields. Every fifth round begins with a restore."""
    start = _with_rows(leader, base)
    requests = _fields(is_current, of_requests=True)
    for number, rng in enumerate(seeds):
        if number % 5 == 0:
            until(
                lambda: (
                    leader.request("PUT", "/v1/snapshot?force&foreign&access=restore", start)[0]
                    == 200
                )
            )
        for fields in rng.choices(rng.sample(requests, 10) + requests[:2], k=ROUND):
            sample = fields[0].sample
            body = with_visible_change(mutated(rng, fields, _SETUP_INDEXES))
            if leader.ours or not _harms_consul_itself(body):
                print(sample.rpc, ascii(body), end=" -> ")
                print(_send(leader, rng, sample, body)[:150])
        yield


def _assert_readable(ours: AgentProcess, theirs: AgentProcess) -> None:
    for target in (f"/v1/{path}?stale" for path in _READS):
        status, _, response = ours.request("GET", target)
        assert status == 200 or theirs.request("GET", target)[0] != 200, (target, response)


def _with_rows(server: AgentProcess, base: bytes) -> bytes:
    """Returns an archive with the server's state and the rows of `base`."""
    index, own = saved_state(server)
    header = size_of_first(own)
    return archive_of(
        index + len(_SETUP_INDEXES), own[:header] + base[size_of_first(base) :] + own[header:]
    )
