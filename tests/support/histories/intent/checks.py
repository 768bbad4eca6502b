"""Takes each step in the model and in the federation, and compares the two.

Calls and open connections pass through the sidecars and gateways, so each is decided by the resources that
the called site's proxies have. Keys and tokens are read in each site.

- Each command succeeds or fails as the model says, and a refusal gives the expected reason.
- A call passes exactly if the called site's intentions allow it, and neither service was expelled.
- A connection has ended if it was disconnected, or if its caller has lost its access. Any other one is
  still open, unless Envoy cannot tell it from such a connection.
- Each site has exactly the keys of the model, and accepts exactly its tokens.

These checks get one attempt, three seconds after a command. After a departure, a return, a promotion, a
restore, a confinement, a grant or a replacement, they may take two minutes.
`tests/support/planted_faults.py` has deliberate faults, which generated histories must find.
"""

import asyncio
import random
import re
from collections import Counter
from functools import partial
from typing import Any

from proconsul.domain.options import DCSpecificRequest
from proconsul.net import tcp
from proconsul.pki.anchors import markers_in
from proconsul.pki.certificates import load_certificate
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.histories.intent.calls import Route
from tests.support.histories.intent.commands import KINDS, Commands, document_of
from tests.support.histories.intent.model import Model
from tests.support.histories.intent.policy import DEFAULTS, MESH, Refused
from tests.support.histories.steps import Steps
from tests.support.simulation import shared_keys
from tests.support.simulation.federation import Federation
from tests.support.simulation.kernel import Process
from tests.support.simulation.safety import require
from tests.support.simulation.services import Service

EVENTS = ("leave", "come_back", "promote", "restore", "replace", "grant", "confine", "review")
"""After these steps, the federation has `RECOVERY_S` to agree with the model. After others it has one try."""
RECOVERY_S = 120
SAMPLES = 2
"""How many calls are repeated after a step that should not have changed their outcome."""
CALL_S = 15
RACE_S = 0.06
"""Concurrent commands start within this time, which is about a round trip to the primary."""


class _Call:
    """A connection from an application to its upstream."""

    def __init__(self, caller: Service, called: Service) -> None:
        called.listen()
        self._process = Process(caller.machine)
        self._address = caller.upstream_address(called.label)
        self._response = called.response
        self._stream: Any = None

    def exchange(self) -> asyncio.Task[bool]:
        """Starts a request, and connects for the first one. The result is True if the service responds."""
        return self._process.create_task(self._exchange())

    async def _exchange(self) -> bool:
        try:
            async with asyncio.timeout(CALL_S) as timeout:
                self._stream = self._stream or await tcp.connect(self._address, timeout.when())
                await self._stream.write(b"hello")
                return await self._stream.read() == self._response
        except ProconsulError, TimeoutError:
            return False

    def close(self) -> None:
        self._process.kill()


def _essentials(document: dict[str, Any]) -> object:
    """Returns what the model knows of an entry. It is false for a `mesh` that only stores disconnects."""
    if document["Kind"] == MESH:
        return (document.get("TransparentProxy") or {}).get("MeshDestinationsOnly")
    if sources := document.get("Sources"):
        return sorted((row.get("Datacenter", ""), row["Name"], row["Action"]) for row in sources)
    switches = [name for name in ("AllBranches", "OverwriteLocalKeys") if document.get(name)]
    return document["Prefix"], sorted(document.get("Datacenters") or ()), switches


def _by_name(documents: list[Any]) -> dict[str, object]:
    return {row.get("Name") or MESH: known for row in documents if (known := _essentials(row))}


class IntentChecks:
    def __init__(self, federation: Federation, steps: Steps, model: Model, seed: int) -> None:
        self._federation = federation
        self._model = model
        self._commands = Commands(federation, steps, model)
        self._rng = random.Random(seed)
        self._open: dict[Route, _Call] = {}
        self._refused: set[Route] = set()
        """The calls that were seen to fail, and have been denied ever since."""
        self._is_recovering = True
        self.counts = Counter[str]()

    def take(self, kind: str, *arguments: str) -> str:
        """Returns the output of a command that has rightly failed, or "". Raises `Impossible`."""
        try:
            self._model.take(kind, *arguments)
            refusal = None
        except Refused as expected:
            refusal = str(expected)
        result = getattr(self._commands, kind)(*arguments)
        self._is_recovering |= kind in EVENTS
        if refusal is None:
            assert result, (
                f"{kind} should succeed, but exits with {result.status}:\n{result.output}"
            )
            return ""
        assert not result, f"{kind} should fail, but succeeds:\n{result.output}"
        is_expected = re.search(refusal, result.output)
        assert is_expected, f"{kind} should fail with {refusal!r}, but says:\n{result.output}"
        return result.output

    def take_together(self, commands: list[list[str]]) -> None:
        """Runs commands concurrently. They must succeed, and their order must not matter for the result."""
        calls = self._model.calls
        spared = [route for route, row in calls.connections.items() if not row.must_end]
        for words in commands:
            self._model.take(*words)
        for route in filter(calls.passes, spared):  # In another order, it is never forbidden.
            calls.connections[route].must_end = ""

        def run(kind: str, *arguments: str) -> None:
            self._federation.sleep(self._rng.uniform(0, RACE_S))
            result = getattr(self._commands, kind)(*arguments)
            if "was changed meanwhile: try again" in result.output:
                result = getattr(self._commands, kind)(*arguments)
            assert result, f"{kind} fails beside another command:\n{result.output}"

        self._federation.network.kernel.run_concurrently(*(partial(run, *row) for row in commands))

    def compare(self, *, is_last: bool = False) -> None:
        """Raises `AssertionError` or `SafetyViolation` unless the federation is as the model says."""
        samples = len(list(self._model.calls.routes())) if is_last else SAMPLES

        def agrees() -> bool:
            self._entries_agree()
            self._sites_agree()
            self._people_agree()
            self._connections_agree()
            self._calls_agree(samples)
            return True

        if self._is_recovering:
            self._federation.until(agrees, RECOVERY_S)
            if any(site.may_review for site in self._model.sites.values()):
                self._federation.until(self._conflicts_agree, RECOVERY_S)
        else:
            agrees()
        if is_last:
            self._federation.until(self._findings_agree, RECOVERY_S)
            self._federation.until(self._conflicts_agree, RECOVERY_S)
        self._is_recovering = False
        for route, connection in self._model.calls.connections.items():
            connection.may_end &= bool(self._model.sites[route.target].absence)

    def _entries_agree(self) -> None:
        primary = self._federation.server()
        live = _by_name([row for kind in KINDS for row in primary.get(f"/v1/config/{kind}")])
        entries = self._model.policy.entries
        meant = _by_name([document_of(name, entries[name]) for name in entries.keys() - {DEFAULTS}])
        assert live == meant, f"the primary has the entries {live}, and not {meant}"

    def _sites_agree(self) -> None:
        for site in self._model.sites.values():
            if site.absence == "off":
                continue
            server = self._federation.server(site.name)
            keys = shared_keys.keys_at(server)
            assert keys == site.keys.values, f"{site.name} has {keys}, and not {site.keys.values}"
            for name, token in self._commands.tokens.items():
                secret = self._federation.secret_in(site.name, token["SecretID"])
                status = server.http("GET", "/v1/kv/absent", token=secret).status
                expected = 404 if name in site.policy.tokens else 403
                assert status == expected, f"{site.name} responds to the token {name} with {status}"

    def _people_agree(self) -> None:
        """Each site accepts exactly the tokens that count there, and refuses the removed certificates."""
        commands = self._commands
        saved = list(zip(self._model.people.certificates, commands.certificates, strict=True))
        for site in self._model.sites.values():
            if site.absence in ("off", "removed") or not commands.personal_tokens:
                continue
            server = self._federation.server(site.name)
            for name, token in commands.personal_tokens.items():
                secret = self._federation.secret_in(site.name, token["SecretID"])
                is_accepted = bool(server.http("GET", "/v1/catalog/nodes", token=secret))
                assert is_accepted == self._model.accepts(site, name), (
                    f"{site.name} misjudges {name}"
                )
            excluded = server.wait(
                server.agent.rpc(methods.CONNECT_CA_ANCHORS, DCSpecificRequest())
            ).local_markers
            for (name, _), pem in saved:
                (marker,) = (
                    each
                    for each in markers_in(load_certificate(pem))
                    if each.endswith("@people.invalid")
                )
                is_right = (marker in excluded) == (name in site.removed_tokens)
                assert is_right, f"{site.name} misjudges a certificate of {name}"

    def _findings_agree(self) -> bool:
        """The status names exactly the sites that lack shared keys. Returns True, or raises."""
        findings = shared_keys.findings_at(self._federation.server())
        sites = self._model.sites.values()
        lacking = {site.name for site in sites if site.keys.has_conflict and not site.absence}
        assert {site for site, _ in findings} == lacking, f"{lacking} lack keys, but {findings}"
        return True

    def _conflicts_agree(self) -> bool:
        """The status names the sites that have lost changes, until their review. Returns True, or raises."""
        present = [site for site in self._model.sites.values() if not site.absence]
        findings = self._federation.server().get("/v1/internal/federation-status")["Findings"]
        named = {row["Datacenter"] for row in findings if row["Cause"] == "promotion-conflicts"}
        for site in present:
            is_right = site.may_review if site.name in named else not site.must_review
            assert is_right, f"the status names conflicts in {named}, which misjudges {site.name}"
        self.counts["conflicts"] += len(named)
        return True

    def _exchange(self, calls: dict[Route, _Call]) -> dict[Route, bool]:
        tasks = {route: call.exchange() for route, call in calls.items()}
        kernel = self._federation.network.kernel
        kernel.run(CALL_S + 1, lambda: all(task.done() for task in tasks.values()))
        return {route: task.result() for route, task in tasks.items()}

    def _connections_agree(self) -> None:
        connections = self._model.calls.connections
        for route in self._open.keys() - connections.keys():
            self._open.pop(route).close()
        for route, is_open in self._exchange(self._open).items():
            connection = connections[route]
            if is_open:
                reason = connection.must_end
                assert not reason, f"the connection from {route} is still open, although {reason}"
                self.counts["stayed open"] += 1
                continue
            is_due = connection.must_end or connection.may_end
            require(is_due, f"the connection from {route} has ended, although nothing forbids it")
            self.counts["ended"] += 1
            self._open.pop(route).close()
            del connections[route]

    def _calls_agree(self, samples: int) -> None:
        """Tries the calls whose outcome is not known yet, and a sample of all. Those that pass stay open."""
        expected = self._model.calls
        services = self._commands.services
        routes = list(expected.routes())
        self._refused = {route for route in self._refused if not expected.passes(route)}
        unknown = [
            r for r in routes if r not in (self._open if expected.passes(r) else self._refused)
        ]
        chosen = dict.fromkeys(unknown + self._rng.sample(routes, min(samples, len(routes))))
        calls = {route: _Call(services[route[:2]], services[route[2:]]) for route in chosen}
        wrong = []
        for route, has_passed in self._exchange(calls).items():
            self.counts["passed" if has_passed else "denied"] += 1
            if has_passed != expected.passes(route):
                wrong.append(f"{route} {'passes' if has_passed else 'fails'}")
            elif not has_passed:
                self._refused.add(route)
            elif route not in self._open:
                self._open[route] = calls.pop(route)
                expected.note_opened(route, self._model.step)
        for call in calls.values():
            call.close()
        assert not wrong, f"against the operator's intent, the call from {', and '.join(wrong)}"
