"""Who may have what signed, and what exists for callers without a certificate."""

from collections.abc import Awaitable
from contextlib import nullcontext
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.mesh_trust import BranchRoots
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.spiffe import AgentId, SpiffeServiceId
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca import endpoints as ca_endpoints
from proconsul.mesh.ca.endpoints import AutoEncryptEndpoints, ConnectCa
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.client.insecure import only_insecure
from proconsul.rpc.table import Call, Method
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory
from tests.support.mesh_signers import Signer
from tests.support.trees import in_words_of_1_8

SIGNED = ca.IssuedCert(cert_pem="signed", agent_uri="spiffe://x.consul/agent/client/dc/dc1/id/n1")


def server(**settings: bool) -> Any:
    """A context with everything turned on, unless told otherwise."""
    return ServerInMemory(**{"connect_enabled": True, "allow_tls": True} | settings)


class Authority:
    """Signs whatever it is asked for."""

    config = ca.CAConfiguration(provider="consul")

    def __init__(self, *, is_primary: bool = True) -> None:
        self.is_primary = is_primary
        self.given: ca.CAConfiguration | None = None

    def provider(self) -> Authority:
        return self

    async def update_configuration(self, given: ca.CAConfiguration) -> None:
        self.given = given

    async def sign_intermediate(self, _request_pem: str, _holder: str) -> str:
        return "intermediate"

    async def check(self, request_pem: str) -> SimpleNamespace:
        if request_pem == "service":
            return SimpleNamespace(identity=SpiffeServiceId("x.consul", "default", "dc1", "web"))
        return SimpleNamespace(identity=AgentId("x.consul", "dc1", "node"))

    async def sign(self, *_arguments: object) -> ca.IssuedCert:
        return SIGNED


class Only(AllowAll):
    """Allows one thing: `service:web`, `node:node` or `operator`."""

    def __init__(self, allowed: str) -> None:
        super().__init__()
        self._allowed = allowed

    def service_write(self, service: str) -> bool:
        return self._allowed == f"service:{service}"

    def node_write(self, node: str) -> bool:
        return self._allowed == f"node:{node}"

    def operator_write(self) -> bool:
        return self._allowed == "operator"


def connect_ca(context: Any, authority: Any) -> ConnectCa:
    return ConnectCa(context, authority, authority, authority)


async def _outcome(requested: Awaitable[Any]) -> Any:
    try:
        return await requested
    except ProconsulError as error:
        return in_words_of_1_8(str(error))


def _call(allowed: str) -> Call:
    return Call(Only(allowed), None)


@pytest.mark.parametrize(
    ("csr", "permissions", "expected"),
    [
        ("service", "service:web", SIGNED),
        ("service", "service:db", "Permission denied"),
        ("service", "operator", "Permission denied"),
        ("agent", "node:node", SIGNED),
        ("agent", "node:other", "Permission denied"),
        ("agent", "service:web", "Permission denied"),
    ],
)
async def test_a_leaf_needs_permission_to_be_what_it_says(
    csr: str, permissions: str, expected: Any
) -> None:
    endpoints = connect_ca(server(), Authority())
    assert await _outcome(endpoints.sign(ca.CASignRequest(csr=csr), _call(permissions))) == expected


async def test_settings_and_intermediates_are_operators() -> None:
    authority = Authority()
    endpoints = connect_ca(server(), authority)
    change = ca.CARequest(config=ca.CAConfiguration(provider="consul"))
    for permissions, expected in (("service:web", "Permission denied"), ("operator", None)):
        assert await _outcome(endpoints.set_configuration(change, _call(permissions))) == expected
    assert authority.given == change.config
    got = await _outcome(endpoints.get_configuration(DCSpecificRequest(), _call("operator")))
    assert got == authority.config
    denied = await _outcome(endpoints.get_configuration(DCSpecificRequest(), _call("")))
    assert denied == "Permission denied"
    request = ca.CASignRequest(csr="x")
    assert await _outcome(endpoints.sign_intermediate(request, _call("operator"))) == "intermediate"
    assert await _outcome(endpoints.sign_intermediate(request, _call(""))) == "Permission denied"
    elsewhere = connect_ca(server(), Authority(is_primary=False))
    there = await _outcome(elsewhere.sign_intermediate(request, _call("operator")))
    assert there == "not the primary datacenter"
    off = connect_ca(server(connect_enabled=False), authority)
    for requested in (off.sign(request, _call("")), off.set_configuration(change, _call(""))):
        assert await _outcome(requested) == "Connect must be enabled in order to use this endpoint"


async def test_roots_are_everybodys_but_for_their_keys() -> None:
    context = server()
    endpoints = connect_ca(context, Authority())
    empty = await _outcome(endpoints.roots(DCSpecificRequest(), _call("")))
    assert (empty.trust_domain, empty.active_root_id, empty.roots) == ("", "", [])
    config = ca.CAConfiguration(cluster_id="abc", provider="consul")
    row = ca.CARoot(id="r", active=True, signing_key="secret", signing_cert="x", root_cert="pem")
    for request in (
        ca.CARequest(op=ca.CA_SET_CONFIG, config=config),
        ca.CARequest(op=ca.CA_SET_ROOTS, index=context.store.connect.roots_index, roots=[row]),
    ):
        await context.apply(MessageType.CONNECT_CA, request)
    found = await _outcome(endpoints.roots(DCSpecificRequest(), _call("")))
    assert (found.trust_domain, found.active_root_id) == ("abc.consul", "r")
    assert (found.roots[0].signing_key, found.roots[0].signing_cert) == ("", "")
    off = connect_ca(server(connect_enabled=False), Authority())
    refused = await _outcome(off.roots(DCSpecificRequest(), _call("")))
    assert refused == "Connect must be enabled in order to use this endpoint"


async def test_auto_encrypt_queries_the_leader_with_the_callers_token() -> None:
    requested: list[tuple[str, Any]] = []

    async def send_request(method: Method, request: Any) -> Any:
        requested.append((method, request))
        return (
            SIGNED
            if method == methods.CONNECT_CA_SIGN
            else ca.IndexedCARoots(trust_domain="x.consul")
        )

    def auto_encrypt(**settings: bool) -> AutoEncryptEndpoints:
        context = server(**settings)
        context.call = send_request
        return AutoEncryptEndpoints(context, SimpleNamespace(agent_cas=["CA"]))  # type: ignore[arg-type]

    endpoints = auto_encrypt()
    request = ca.CASignRequest(datacenter="dc1", csr="agent", token="secret")
    response = await _outcome(endpoints.sign(request, _call("")))
    assert response.issued_cert == SIGNED
    assert response.connect_ca_roots.trust_domain == "x.consul"
    assert response.manual_ca_roots == ["CA"]
    assert (methods.CONNECT_CA_SIGN, replace(request, requester=ca.Requester("dc1"))) in requested
    elsewhere = await _outcome(endpoints.sign(ca.CASignRequest(datacenter="dc2"), _call("")))
    assert "mismatched datacenter (client_dc=" in elsewhere  # Consul #14832
    off = auto_encrypt(allow_tls=False)
    expected = "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint"
    assert await _outcome(off.sign(request, _call(""))) == expected


async def test_without_a_certificate_nothing_else_exists() -> None:
    async def dispatch(method: str, _body: bytes, _peer: PeerInfo) -> list[bytes]:
        return [method.encode()]

    limited = only_insecure(dispatch)
    peer = PeerInfo(("127.0.0.1", 1))
    assert await _outcome(limited("AutoEncrypt.Sign", b"", peer)) == [b"AutoEncrypt.Sign"]
    for method in ("KVS.Get", "ConnectCA.Sign", "ConnectCA.Roots", "AutoEncrypt.Other", ""):
        assert await _outcome(limited(method, b"", peer)) == f"rpc: can't find service {method}"


async def test_auto_encrypt_gives_out_no_certificate_of_a_service() -> None:
    async def send_request(_method: Method, _request: Any) -> Any:
        return ca.IssuedCert(service_uri="spiffe://x.consul/ns/default/dc/dc1/svc/web")

    context = server()
    context.call = send_request
    assert "must be an agent ID" in await _outcome(
        AutoEncryptEndpoints(context, None).sign(ca.CASignRequest(), _call(""))
    )


@pytest.mark.parametrize(
    ("allow_tls", "agent", "is_signed"),
    [(True, "db", True), (False, "web", True), (False, "db", False)],
)
async def test_a_token_from_auto_config_gets_only_the_certificate_of_its_node(
    allow_tls: bool, agent: str, is_signed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ca_endpoints, "introduced_node", lambda _token: "web")
    context = server(allow_tls=allow_tls, auto_config_rules=mock.sentinel.rules)
    context.call = mock.AsyncMock(
        return_value=ca.IssuedCert(agent=agent, agent_uri="spiffe://agent")
    )
    with nullcontext() if is_signed else pytest.raises(PermissionDeniedError):
        await AutoEncryptEndpoints(context, None).sign(ca.CASignRequest(), _call(""))


@pytest.mark.parametrize("allow_tls", [False, True])
@pytest.mark.parametrize("has_tls", [False, True])
async def test_agents_are_trusted_by_the_mesh_roots_only_with_auto_encrypt(
    allow_tls: bool, has_tls: bool
) -> None:
    tls = mock.Mock() if has_tls else None
    subsystem = ca_endpoints.certificate_authority(server(allow_tls=allow_tls), tls, mock.Mock())
    assert ("auto-encrypt" in subsystem.loops) == (allow_tls and has_tls)


async def test_a_ca_that_is_not_initialized_has_an_empty_configuration() -> None:
    endpoints = connect_ca(server(), SimpleNamespace(config=None))
    assert (
        await endpoints.get_configuration(DCSpecificRequest(), _call("operator"))
        == ca.CAConfiguration()
    )


@pytest.mark.parametrize(
    ("stored", "shown"), [(None, None), ([], []), (["a", "b\n"], ["a\n", "b\n"])]
)
async def test_each_certificate_of_a_root_ends_with_one_newline(
    stored: list[str] | None, shown: list[str] | None
) -> None:
    context = server()
    row = ca.CARoot(id="r", active=True, root_cert="pem", intermediate_certs=stored)
    await context.apply(MessageType.CONNECT_CA, ca.CARequest(op=ca.CA_SET_ROOTS, roots=[row]))
    (root,) = (
        await connect_ca(context, Authority()).roots(DCSpecificRequest(), _call(""))
    ).roots or ()
    assert (root.root_cert, root.intermediate_certs) == ("pem\n", shown)


@pytest.mark.parametrize(
    ("known", "shown"), [({}, ["depot", "shop"]), ({"known_branches": ["shop"]}, ["shop"])]
)
async def test_a_branch_asks_for_the_anchors_of_the_branches_that_it_knows(
    known: dict[str, Any], shown: list[str]
) -> None:
    context = server()
    published = (BranchRoots(name, certificates=(Signer.root().pem,)) for name in ("depot", "shop"))
    await context.membership.commit(Roles().with_branch("depot").with_branch("shop"), *published)
    found = await connect_ca(context, Authority()).anchors(
        DCSpecificRequest(**known), Call(AllowAll(), None, "shop")
    )
    assert list(found.branches) == shown


async def test_a_server_without_agent_cas_sends_null_for_them() -> None:
    context = server()
    context.call = mock.AsyncMock(return_value=SIGNED)
    tls: Any = SimpleNamespace(agent_cas=[])
    assert (
        await AutoEncryptEndpoints(context, tls).sign(ca.CASignRequest(), _call(""))
    ).manual_ca_roots is None


async def test_auto_config_makes_servers_trust_the_mesh_roots_too() -> None:
    context = server(allow_tls=False)
    context.config = replace(
        context.config, auto_config=replace(context.config.auto_config, rules=mock.Mock())
    )
    assert (
        "auto-encrypt"
        in ca_endpoints.certificate_authority(context, mock.Mock(), mock.Mock()).loops
    )
