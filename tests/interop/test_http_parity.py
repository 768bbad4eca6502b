"""The same requests, good and bad, over every endpoint, to a real agent and ours in one state.

Both run alone with ACLs in default deny. Status, headers and bodies must be equal once ids, times, indexes
and what is made of them are replaced. What differs on purpose is in `DIVERGENCES`, and
must go on differing.
"""

import http.client
import json
import re
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from tests.interop.acl_support import as_in_1_8
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, Agents, needs_consul, until
from tests.interop.parity_steps import GROUPS, NOBODY, Step
from tests.support.trees import as_of_1_8, differences, in_words_of_1_8

pytestmark = [*needs_consul, pytest.mark.ci]

MASTER = "5ec2e700-0000-4000-8000-00000000aaaa"
COMPARED = (
    "Allow", "Content-Type", "Location", "Vary", "X-Consul-Knownleader", "X-Consul-Reason",
    "X-Consul-Effective-Consistency", "X-Content-Type-Options", "Content-Security-Policy", "X-Cache",
    "X-Consul-Translate-Addresses",
)  # fmt: skip
VOLATILE = frozenset(
    [
        "CreateIndex",
        "ModifyIndex",
        "Index",
        "LockIndex",
        "LastIndex",
        "CreatedAt",
        "UpdatedAt",
        "CreateTime",
        "ExpirationTime",
        "Hash",
        "LastSuccess",
        "LastError",
        "ReplicatedIndex",
        "SerialNumber",
        "SigningKeyID",
        "NotBefore",
        "NotAfter",
        "ValidAfter",
        "ValidBefore",
        "RootCert",
        "IntermediateCerts",
        "CertPEM",
        "PrivateKeyPEM",
        "SecretID",
        "PrimaryModifyIndex",
        "Output",
        "LTime",
        "ContentHash",
    ]
)
"""Fields whose values say nothing; whether they are there does."""
OUR_TAGS = ("proconsul", "py", "ft_si", "caps", "cluster", "client_of")
"""A member's version and a later feature, which Consul 1.8 lacks."""
BROKEN_OFF: tuple[int, dict[str, str], Any] = (0, {}, "the agent broke off")
UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
DIVERGENCES = {
    # step: difference that is excused; divergence.md has those that users notice
    r"/ca/roots": r"X-Consul-(Knownleader|Index): |X-Cache: ours 'HIT', theirs 'MISS'",
    r"/intentions/match": r"X-Consul-(Knownleader|Index): ",  # since Consul 1.9
    r'"PrivateKey": "x"': r"private key cannot be read",
    r'"Session": "x"': r"invalid session",
    r"\$\{bad": r"Bad format",
    r"/v1/txn": r"too many operations \(129 > 128\)",
    # Since Consul 1.16, a token that may not read the service is refused
    r"health/(connect|ingress)/web$": r"ours (403|.Permission denied|'text/plain)|Effective-Consistency",
    # Since Consul 1.11, settings that a write omits get their defaults
    r"GET /v1/operator/autopilot/configuration": r"theirs ('0s'|0|False)$",
    r"agent/join/": r"Failed to",
    r"/catalog/register": r"Must provide service name .* object missing primary index",
    r'/acl/token.*"Name"': r"Name of type string",  # since Consul 1.22.7
    # Later versions read a body here (`BootstrapSecret`), and refuse one that they cannot read
    r"/acl/bootstrap": r"ours 400|Request decoding failed",
    # Without permissions nobody learns which IDs exist
    r"/v1/agent/(service|check|health/service/id)/.*\bx\b": (
        r"ours 403|ours 'Permission denied|ServiceId x not found|ours 'text/plain"
    ),
}
EXCUSED: set[str] = set()
STALE = '{"Provider": "consul", "Config": {"LeafCertTTL": "70h"}, "ModifyIndex": 1}'
UNLIKE = (
    # request; status and a part of the body, ours and theirs
    (("GET", "/v1/internal/federation-status", None), (200, '"Datacenters":'), (404, "")),
    (("GET", "/debug/pprof/cmdline", None), (200, "proconsul"), (200, "consul\0agent\0-")),
    (
        ("POST", "/v1/acl/login", '{"AuthMethod": "x", "BearerToken": "y"}'),
        (403, 'auth method "x" not found'),
        (403, "ACL not found"),
    ),
    (
        ("PUT", "/v1/acl/auth-method", '{"Name": "m", "Type": "oidc"}'),
        (500, "'OIDCDiscoveryURL' must be set"),
        (500, "Invalid Auth Method"),
    ),
    (
        ("POST", "/v1/acl/rules/translate", '# note\nkey "a" { policy = "read" }'),
        (200, 'key_prefix "a" {'),
        (200, '# note\nkey_prefix "a" {'),
    ),
    (
        ("PUT", "/v1/acl/policy", '{"Name": "unlike", "Rules": "{\\"key\\": x}"}'),
        (500, "Expecting value"),
        (500, "illegal char"),
    ),
    (("PUT", "/v1/connect/ca/configuration", STALE), (500, "it changed meanwhile"), (200, "")),
    (
        ("PUT", "/v1/connect/ca/configuration", '{"Provider": "vault", "Config": {}}'),
        (500, "must provide a Vault token or configure a Vault auth method"),
        (500, "must provide a Vault token"),
    ),
    (
        ("PUT", "/v1/agent/join/127.0.0.1:1", None),
        (500, "Failed to join 127.0.0.1:1: "),
        (500, "Failed to join 127.0.0.1: "),
    ),
)
"""What `GROUPS` leaves out since it differs on purpose; divergence.md has those that users notice."""


class Side:
    """One of the two agents, with the names it gave to things."""

    def __init__(self, agent: AgentProcess) -> None:
        self.agent = agent
        self.saved: dict[str, str] = {}
        self.names: dict[str, str] = {}

    def request(self, step: Step) -> tuple[int, dict[str, str], Any]:
        """Status, compared headers, and the body with everything volatile replaced."""
        target = self._filled(step.target)
        body = step.body
        if body is not None:
            body = self._filled(body if isinstance(body, str) else json.dumps(body))
        token = MASTER if step.token is None else self.saved.get(step.token, step.token)
        if token:
            target += ("&" if "?" in target else "?") + f"token={token}"
        try:
            status, headers, response = self.agent.request(step.method, target, body)
        except http.client.RemoteDisconnected:
            return BROKEN_OFF
        if response.startswith(b"Cannot find") and step.method == "DELETE" and status == 404:
            headers = {**headers, "Content-Type": "application/json"}
        if target.startswith(
            ("/v1/acl/", "/v1/agent/service/", "/v1/agent/check/", "/v1/operator/keyring")
        ):
            status, text = as_in_1_8(target, status, response.decode())
            if response and not text:
                del headers["Content-Type"]
            response = text.encode()
        for name, field in (step.save or {}).items():
            self.saved[name] = str(json.loads(response)[field]) if status == 200 else NOBODY
        kept = {k: headers[k] for k in COMPARED if k in headers}
        kept["X-Consul-Index"] = str("X-Consul-Index" in headers)
        return status, kept, self._normal(response)

    def _filled(self, text: str) -> str:
        return re.sub(r"\{(\w+)\}", lambda m: self.saved.get(m[1], m[0]), text)

    def _normal(self, response: bytes) -> Any:
        try:
            return self._plain(json.loads(response))
        except ValueError:
            return self._text(response.decode(errors="replace"))

    def _plain(self, value: Any, field: str = "") -> Any:
        if field in VOLATILE and value not in (None, ""):
            return f"<{field}>"
        if isinstance(value, dict):
            fields = {k: v for k, v in value.items() if k not in OUR_TAGS}
            return {self._text(k): self._plain(v, k) for k, v in fields.items()}
        if isinstance(value, list):
            return sorted((self._plain(item, field) for item in value), key=repr)
        return self._text(value) if isinstance(value, str) else value

    def _text(self, text: str) -> str:
        text = in_words_of_1_8(text)
        text = text.replace(self.agent.address, "<address>")
        text = UUID.sub(lambda m: self.names.setdefault(m[0], f"<id {len(self.names)}>"), text)
        text = re.sub(r"\b(?:[0-9a-f]{2}:){7,}[0-9a-f]{2}\b", "<fingerprint>", text)
        text = re.sub(r"into Go value of type .*", "into Go value of type T", text)
        text = re.sub(r"into Go struct field \w*\.", "into Go struct field T.", text)
        text = re.sub(r"(reset|current modify) index:? \d+", r"\1 index N", text)
        text = re.sub(r"-----BEGIN[^-]*-----[^-]*-----END[^-]*-----", "<pem>", text)
        return re.sub(r"\d{4}-\d\d-\d\dT[0-9:.]+(Z|[+-]\d\d:\d\d)", "<time>", text)


def _shows(side: Side, step: Step) -> bool:
    return step.awaits in str(side.request(step))


def _synced(side: Side) -> bool:
    """Its leader brought the check into the catalog, the agent itself the addresses."""
    node = str(side.request(Step("GET", "/v1/internal/ui/node/vm")))
    return "serfHealth" in node and "lan_ipv4" in node


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Side, Side]]:
    agents = Agents(tmp_path_factory.mktemp("parity"))
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}
    config = {
        "node_name": "vm",
        "acl": acl,
        "connect": {"enabled": True},
        "enable_central_service_config": True,
        "session_ttl_min": "10s",
        "disable_coordinates": True,  # the first ones come at a random moment
        "node_id": "0" * 8 + "-0000-0000-0000-" + "1" * 12,
    }
    try:
        pair = [
            Side(agents.server(command, name, **config))
            for command, name in ((OURS, "ours"), (THEIRS, "theirs"))
        ]
        for side in pair:
            until(partial(_synced, side))
            for path in (
                "agent/connect/ca/roots",
                "internal/federation-states",
                "operator/autopilot/health",
            ):
                until(partial(side.agent.get, f"/v1/{path}?token={MASTER}"))
        yield pair[0], pair[1]
    finally:
        agents.close()


@pytest.mark.parametrize("group", GROUPS)
def test_both_respond_alike(sides: tuple[Side, Side], group: str) -> None:
    ours, theirs = sides
    found: list[str] = []
    for step in GROUPS[group]:
        for side in sides if step.awaits else ():
            until(partial(_shows, side, step))
        mine = ours.request(step)
        real = theirs.request(step)
        body = (
            ""
            if step.body is None
            else f" {step.body if isinstance(step.body, str) else json.dumps(step.body)}"
        )
        name = f"{step.method} {step.target}{body}"
        if real is BROKEN_OFF:  # it panicked
            assert mine[0] >= 400, f"{name}: {mine}"
            continue
        mine = as_of_1_8(mine, real)
        unlike = [line for line in differences(list(mine), list(real)) if not excused(name, line)]
        if unlike:
            found.append(f"{name[:160]} token={step.token}: " + "\n    ".join(unlike))
    assert not found, f"{len(found)} of {len(GROUPS[group])} differ:\n" + "\n".join(found)


def excused(step: str, difference: str) -> bool:
    """Returns True for one of `DIVERGENCES`, and records it, since those must continue to differ."""
    for where, what in DIVERGENCES.items():
        if re.search(where, step) and re.search(what, difference):
            EXCUSED.add(where)
            return True
    return False


def test_the_intended_differences_from_consul_remain(sides: tuple[Side, Side]) -> None:
    assert set(DIVERGENCES) == EXCUSED


@pytest.mark.parametrize("unlike", UNLIKE, ids=lambda u: f"{u[0][0]} {u[0][1][:40]}")
def test_each_responds_as_it_is_known_to(sides: tuple[Side, Side], unlike: Any) -> None:
    (method, target, body), *expected = unlike
    target += ("&" if "?" in target else "?") + f"token={MASTER}"
    responses = [side.agent.request(method, target, body) for side in sides]
    for (status, _, response), (wanted, part) in zip(responses, expected, strict=True):
        text = response.decode()
        assert status == wanted, text
        assert part in text
        assert part or not text.strip()
    assert (responses[0][0], responses[0][2]) != (responses[1][0], responses[1][2])


def test_headers_and_details_that_differ(sides: tuple[Side, Side]) -> None:
    service = {"ID": "unlike", "Name": "unlike", "Port": 7}
    hashes = []
    settings = []
    for side in sides:
        send = side.agent.request
        assert send("PUT", f"/v1/agent/service/register?token={MASTER}", service)[0] == 200
        status, headers, _ = send("GET", f"/v1/agent/service/unlike?token={MASTER}")
        assert status == 200
        hashes.append(headers["X-Consul-Contenthash"])
        assert send("PUT", f"/v1/agent/service/deregister/unlike?token={MASTER}")[0] == 200
        shown = json.loads(send("GET", f"/v1/agent/self?token={MASTER}")[2])
        settings.append(set(shown["DebugConfig"]))
    assert len(hashes[0]) == len(hashes[1])
    assert hashes[0] != hashes[1]
    assert settings[0] - settings[1] == {
        "AdvertiseReconnectTimeout",
        "AlertsHeartbeatURL",
        "AlertsUrls",
        "ConnectVirtualIPCIDRv4",
        "DNSRecursorStrategy",
        "DefaultIntentionPolicy",
        "DisableKVKeyValidation",
        "GRPCTLSAddrs",
        "GRPCTLSPort",
        "HTTPMaxHeaderBytes",
        *(f"HTTP{name}Timeout" for name in ("Idle", "Read", "ReadHeader", "Write")),
        "Locality",
        "PeeringEnabled",
        "ProconsulVersion",
        "RPCClientTimeout",
        "ServerRejoinAgeMax",
        "TLSECDHCurves",
    }
    assert settings[1] <= settings[0]


def test_the_self_descriptions_of_the_agents_differ(sides: tuple[Side, Side]) -> None:
    def reported(side: Side, what: str) -> Any:
        return json.loads(side.agent.request("GET", f"/v1/agent/{what}?token={MASTER}")[2])

    def measured(side: Side) -> set[str]:
        rows = reported(side, "metrics")
        return {row["Name"] for kind in ("Gauges", "Samples") for row in rows[kind]}

    hosts = [reported(side, "host") for side in sides]
    assert {"total", "available"} <= set(hosts[0]["Memory"]) < set(hosts[1]["Memory"])
    assert set(hosts[0]["CPU"][0]) == {"cpu"} < set(hosts[1]["CPU"][0])
    ours, theirs = sides
    until(lambda: "consul.serf.members" in measured(ours) - measured(theirs))
    until(lambda: "consul.memberlist.gossip" in measured(theirs) - measured(ours))
