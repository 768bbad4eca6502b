"""Sends the requests that Schemathesis generates from a real agent's description, and prints the faults.

Only test_openapi_fuzzer.py may start it, in a network namespace: agents dial the generated addresses. It is a
process of its own because Schemathesis patches Hypothesis, which would change the examples of other tests.
"""

import argparse
import json
import random
import re
import socket
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, unquote

import hypothesis
import requests
import schemathesis
from hypothesis.internal.conjecture import providers
from schemathesis import Case, GenerationMode
from schemathesis.core.failures import FailureGroup
from schemathesis.specs.openapi import checks

from proconsul.dev.waiting import WaitTimeoutError
from proconsul.interfaces.http.operation import ApiOperation
from tests.interop.acl_support import MASTER
from tests.interop.agent_support import OURS, Agents
from tests.interop.documented_world import ONLY_ON_SERVERS, OPERATIONS, STREAMS, DocumentedObjects
from tests.support.openapi import close_objects

LEFT_OUT = (*STREAMS, "/v1/agent/leave")
"""Two responses never end, and one request stops the agent."""
LAST = ("snapshot.restore", "operator.rotate_agent_ca")
CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
"""Like Consul, we ignore some invalid input and give 500 for other. So the logs tell what was unhandled."""
TRACEBACK = re.compile(r"Traceback \(most recent call last\):\n(?: .*\n)*.*")


class OpenApiFuzzer:
    """Collects `faults`, and counts the requests and successes of each operation."""

    def __init__(self, world: DocumentedObjects, seed: int, examples: int) -> None:
        self._world = world
        self._seed = seed
        self._examples = examples
        self._logs = [
            agent.log_path.open(errors="replace") for agent in (world.server, world.client)
        ]
        self._session = requests.Session()
        self._session.trust_env = False
        served = world.client.get("/v1/openapi.json")
        schemathesis.openapi.from_dict(served).validate()  # against the schema of OpenAPI 3.1
        self._schema = schemathesis.openapi.from_dict(close_objects(served))
        self._schema.config.generation.update(with_security_parameters=False)
        self.faults: dict[str, str] = {}
        """The first request that has shown each fault."""
        self.sent = Counter[str]()
        self.succeeded = Counter[str]()

    def fuzz(self, operation: ApiOperation) -> None:
        """Sends each generated request as it is, and once more mixed with the documented example."""
        choices = random.Random(f"{self._seed} {operation.id}")
        try:
            example = self._world.prepare(operation)
        except AssertionError, WaitTimeoutError:
            # An earlier request has written something that conflicts with it.
            example = None
        for mode in GenerationMode:
            for case in self._generate(operation, mode, choices.getrandbits(32)):
                self._send(operation, case, choices.choice((MASTER, MASTER, MASTER, "")))
                if example is not None:
                    self._send(operation, _mix(case, example, choices), MASTER)

    def _generate(self, operation: ApiOperation, mode: GenerationMode, seed: int) -> list[Case]:
        cases: list[Case] = []

        @hypothesis.seed(seed)
        @hypothesis.settings(
            max_examples=self._examples,
            phases=[hypothesis.Phase.generate],
            database=None,
            deadline=None,
            suppress_health_check=list(hypothesis.HealthCheck),
        )
        @hypothesis.given(self._schema.find_operation_by_id(operation.id).as_strategy(mode))
        def collect(case: Case) -> None:
            cases.append(case)

        has_input = operation.parameters or operation.supports or operation.body
        if mode is GenerationMode.POSITIVE or has_input:
            try:
                collect()
            except hypothesis.errors.Unsatisfiable:  # no input is invalid if all are strings
                assert mode is GenerationMode.NEGATIVE, operation.id
        return cases

    def _send(self, operation: ApiOperation, case: Case, token: str) -> None:
        agent = self._world.server if operation.path in ONLY_ON_SERVERS else self._world.client
        if "index" in case.query:
            case.query["wait"] = "1ms"
        response = case.call(
            base_url=f"http://{agent.address}:8500",
            session=self._session,
            headers={"X-Consul-Token": token},
            timeout=120,
            allow_redirects=False,
        )
        self.sent[operation.id] += 1
        self.succeeded[operation.id] += response.status_code == 200
        request = f"{response.request.url} {response.request.body!r:.2000}"
        for fault in self._faults_of(case, response):
            self.faults.setdefault(f"{operation.id}: {fault}", request)

    def _faults_of(self, case: Case, response: schemathesis.Response) -> Iterator[str]:
        try:
            case.validate_response(response, checks=CHECKS)
        except FailureGroup as group:
            yield from (f"{failure.title}: {failure.message:.500}" for failure in group.exceptions)
        for log in self._logs:
            yield from TRACEBACK.findall(log.read())


def _mix(case: Case, example: tuple[str, bytes], choices: random.Random) -> Case:
    """Returns the example with a few generated values, since random requests fail at their first check."""
    target, body = example
    path, _, query = target.partition("?")
    names = re.fullmatch(re.sub(r"\{(\w+)\}", r"(?P<\1>.+?)", case.path), path).groupdict()
    for name, value in case.path_parameters.items():
        if choices.random() < 0.25:
            # The router refuses unprintable names, and Schemathesis generates only valid UTF-8.
            printable = "".join(filter(str.isprintable, unquote(str(value))))
            names[name] = quote(printable, safe="") + choices.choice(("x", "%FF"))
    mixed = choices.choice((case.body, body or case.body))
    if case.media_type == "application/json" and body:
        mixed = _graft(json.loads(body), case.body, choices)
    return case.operation.Case(
        path_parameters=names,
        query=_graft({}, dict(case.query), choices)
        | dict(parse_qsl(query, keep_blank_values=True)),
        body=mixed,
        media_type=case.media_type,
    )


def _graft(valid: Any, generated: Any, choices: random.Random) -> Any:
    """Returns `valid` with up to two of the fields of `generated`, at each depth."""
    if isinstance(generated, list) and generated:
        first = valid[0] if isinstance(valid, list) and valid else None
        return [_graft(first, choices.choice(generated), choices)]
    if not isinstance(generated, dict):
        return generated
    base = valid if isinstance(valid, dict) else {}
    if "Kind" in base and "Kind" in generated:  # the fields of a config entry depend on its kind
        base = {"Kind": generated["Kind"], "Name": base["Name"]}
    keys = choices.sample(sorted(generated), min(len(generated), choices.randint(0, 2)))
    return base | {key: _graft(base.get(key), generated[key], choices) for key in keys}


def _order(operation: ApiOperation) -> tuple[bool, bool, bool]:
    """Puts reads between writes and deletions, so that they show the generated objects."""
    return operation.id in LAST, operation.method == "DELETE", operation.method == "GET"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--examples", type=int, default=1, help="for each operation and mode")
    parser.add_argument("--only", default="", help="a regular expression for the IDs of operations")
    parser.add_argument("--agent", help="the Python code that runs an agent")
    options = parser.parse_args()
    with socket.socket(type=socket.SOCK_DGRAM) as probe:  # this looks up a route, and sends nothing
        assert probe.connect_ex(("192.0.2.1", 9)), "run this in a network namespace without routes"
    # Otherwise Hypothesis draws from the literals in our source, and every edit changes the requests.
    providers._get_local_constants = lambda: providers._local_constants
    command = (sys.executable, "-c", options.agent) if options.agent else OURS
    with closing(Agents(options.folder)) as agents:
        fuzzer = OpenApiFuzzer(DocumentedObjects(agents, command), options.seed, options.examples)
        try:
            for operation in sorted(OPERATIONS.values(), key=_order):
                if operation.path not in LEFT_OUT and re.match(options.only, operation.id):
                    fuzzer.fuzz(operation)
        finally:
            print(
                json.dumps(
                    {"faults": fuzzer.faults, "sent": fuzzer.sent, "succeeded": +fuzzer.succeeded}
                )
            )


if __name__ == "__main__":
    main()
