"""The handshakes and the detectors of `migrate check`."""

import asyncio
import json
import ssl
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.client import Client
from proconsul.client.models import AgentSelf
from proconsul.dev.ports import free_port
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.ca.types import CAConfiguration
from proconsul.domain.mesh.config_entries import jwt_provider, kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.migration.differences import check_differences
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.migration.handshakes import check_handshakes
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES
from tests.support.certs import TestAuthority
from tests.support.issuer_support import Issuer


def _with_rows(findings: Findings, table: Any, **rows: Any) -> None:
    findings.store.tables.rows[table.record] = rows


@pytest.mark.parametrize(("name", "refused"), [("127.0.0.1", 0), ("other.example", 4)])
async def test_issuers_kubernetes_and_vault_must_pass_a_handshake(
    tmp_path: Path, name: str, refused: int
) -> None:
    files = TestAuthority(tmp_path).issue("peer", [name])
    findings = Findings()
    peer = Issuer()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca = Path(files.ca).read_text()
    context.load_cert_chain(files.certificate, files.key)
    url = f"https://127.0.0.1:{(port := free_port())}"
    peer.documents |= {
        "/.well-known/openid-configuration": {"issuer": url, "jwks_uri": f"{url}/keys"},
        "/apis/authentication.k8s.io/v1/tokenreviews": {"status": {}},
        "/v1/auth/token/lookup-self": {},
    }
    _with_rows(
        findings,
        AUTH_METHODS,
        a=t.ACLAuthMethod(
            name="a", type="jwt", config={"JWKSURL": f"{url}/keys", "JWKSCACert": ca}
        ),
        b=t.ACLAuthMethod(
            name="b", type="jwt", config={"OIDCDiscoveryURL": url, "OIDCDiscoveryCACert": ca}
        ),
        c=t.ACLAuthMethod(
            name="c",
            type="kubernetes",
            config={"Host": url, "CACert": ca, "ServiceAccountJWT": peer.sign()},
        ),
    )
    vault = {"Address": url, "Token": "secret", "CAFile": files.ca, "IntermediatePKIPath": "i"}
    findings.store.tables.ca_config[""] = CAConfiguration(provider="vault", config=vault)
    async with await asyncio.start_server(peer.respond, "127.0.0.1", port, ssl=context):
        await check_handshakes(findings)
    assert len(findings.obstacles) == refused, findings.obstacles
    assert all("certificate" in text for text in findings.obstacles)


@pytest.mark.parametrize(("is_expired", "verdict"), [(False, "incomplete"), (True, "unsafe")])
async def test_an_unreachable_server_or_an_expired_certificate_is_not_safe(
    tmp_path: Path, is_expired: bool, verdict: str
) -> None:
    files = TestAuthority(tmp_path).server("s", "dc1", expired=is_expired)
    findings = Findings([ClusterMember("s", "1.16.4", "server", "dc1", ("127.0.0.1", free_port()))])
    settings = (
        f'ca_file = "{files.ca}" cert_file = "{files.certificate}" key_file = "{files.key}"'
        " verify_incoming = true verify_outgoing = true"
    )
    findings.check_configuration([], ["-bind=127.0.0.1", "-hcl", settings], {})
    await check_handshakes(findings)
    assert findings.verdict == verdict


@pytest.mark.parametrize(
    ("name", "trusted", "verdict"),
    [
        ("127.0.0.1", {"InlineString": "{pem}"}, "safe"),
        ("127.0.0.1", {"Filename": "{file}"}, "safe"),
        ("127.0.0.1", {"EnvironmentVariable": "JWKS_CA"}, "safe"),
        ("127.0.0.1", {}, "unsafe"),
        ("other.example", {"Filename": "{file}"}, "unsafe"),
        ("127.0.0.1", {"Filename": "/dev/zero"}, "incomplete"),
        ("127.0.0.1", {"EnvironmentVariable": "UNSET_CA"}, "incomplete"),
    ],
)
async def test_a_jwks_server_is_safe_only_if_envoy_would_trust_it(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    trusted: dict[str, str],
    verdict: str,
) -> None:
    files = TestAuthority(tmp_path).issue("peer", [name])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    pem = Path(files.ca).read_text()
    monkeypatch.setenv("JWKS_CA", pem)
    monkeypatch.setattr(
        jwt_provider, "SYSTEM_ROOTS", TestAuthority(tmp_path, "public").client("a").ca
    )
    port = free_port()
    remote: dict[str, Any] = {"URI": f"https://127.0.0.1:{port}/keys"}
    for key, value in trusted.items():
        source = {key: value.format(pem=pem, file=files.ca)}
        remote["JWKSCluster"] = {"TLSCertificates": {"TrustedCA": source}}
    entry = from_map({"Kind": "jwt-provider", "Name": "a", "JSONWebKeySet": {"Remote": remote}})
    findings = Findings()
    findings.store.tables.config_entries["jwt-provider", "a"] = entry
    async with await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", port, ssl=context
    ):
        await check_handshakes(findings)
    assert findings.verdict == verdict

    unreachable = Findings(store=findings.store)
    await check_handshakes(unreachable)
    assert unreachable.verdict == "incomplete"


def test_the_warnings_of_validate_are_passed_on() -> None:
    findings = Findings()
    findings.check_configuration([], ["-bind=127.0.0.1", "-bootstrap-expect=2"], {"server": True})
    assert "bootstrap_expect = 2" in str(findings.warnings)


def test_a_mesh_with_http_is_told_of_consuls_timeout() -> None:
    findings = Findings()
    defaults = from_map(
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
    )
    findings.store.tables.config_entries["proxy-defaults", "global"] = defaults
    check_differences(findings)
    affected = [rows for title, rows in findings.differences.items() if "Consul's 15 s" in title]
    assert affected == [["proxy-defaults/global"]]


def test_an_empty_cluster_notices_no_difference() -> None:
    findings = Findings()
    findings.check_configuration([], ["-bind=127.0.0.1"], {})
    check_differences(findings)
    assert findings.config
    assert findings.differences == {}


def test_only_the_denials_that_become_wider_are_listed() -> None:
    headers = [{"Name": "Host", "Exact": "staff.test"}, {"Name": "x-key", "Exact": "secret"}]
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin", "Methods": ["GET"]}},
        {"Action": "deny", "HTTP": {"Header": headers}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/v1"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "web", "Permissions": permissions}]
    findings = Findings()
    findings.store.tables.config_entries["service-intentions", "db"] = from_map(
        {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    )
    check_differences(findings)
    assert findings.differences["A denied path is denied in all its spellings"] == [
        "service-intentions/db from web (/admin, HEAD)",
        "service-intentions/db from web (host staff.test, header x-key)",
    ]


def test_differences_name_the_objects_that_they_affect() -> None:
    findings = Findings()
    findings.check_configuration([], ["-bind=127.0.0.1", "-ui"], {})
    tables = findings.store.tables
    tables.services["n"] = {
        "edge": c.NodeService(kind=c.MESH_GATEWAY, id="edge", service="edge", address="gw.example"),
        "other": c.NodeService(id="other", service="Edge"),
    }
    tables.services["m"] = {"db": c.NodeService(id="db", service="db", address="::1")}
    tables.config_entries["service-intentions", "web"] = kinds.ServiceIntentionsConfigEntry(
        name="web",
        sources=[kinds.SourceIntention(name=name, action="deny") for name in ("DB", "x")],
    )
    match = kinds.ServiceRouteMatch(http=kinds.ServiceRouteHTTPMatch(path_regex="("))
    tables.config_entries["service-router", "web"] = kinds.ServiceRouterConfigEntry(
        name="web", routes=[kinds.ServiceRoute(match=match)]
    )
    _with_rows(
        findings,
        POLICIES,
        a=t.ACLPolicy(name="loud", rules='key "" { policy = "DENY" }'),
        b=t.ACLPolicy(name="plain", rules='acl = "read"'),
    )
    _with_rows(
        findings, AUTH_METHODS, m=t.ACLAuthMethod(name="m", type="jwt", config=Issuer().config())
    )
    _with_rows(
        findings,
        BINDING_RULES,
        r=t.ACLBindingRule(id="r", auth_method="m", selector="unknown == 1"),
        s=t.ACLBindingRule(id="s", auth_method="m", bind_type="role", bind_name="${value.name}"),
    )
    check_differences(findings)
    found = {" ".join(title.split()[:3]): names for title, names in findings.differences.items()}
    assert found["Registering a mesh"] == found["A host name"] == ["service/edge on n"]
    assert found["A write needs"] == ["service/Edge", "service/edge"]
    assert found["Gateways do not"] == ["service/db on m"]
    assert found["An intention that"] == ["intention/DB => web"]
    assert found["Levels in capitals"] == ["policy/loud"]
    assert len(found["A claim cannot"]) == 1
    assert found["A route with"] == ["service-router/web"]
    assert found["The web interface"] == ["setting ui_config.enabled"]
    assert "binding rule r" in str(findings.obstacles)


@pytest.mark.parametrize(
    ("has_mesh", "setting", "warns"),
    [(False, "", True), (False, "enabled = false", False), (True, "", False)],
)
def test_an_agent_that_would_turn_the_mesh_on_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    has_mesh: bool,
    setting: str,
    warns: bool,
) -> None:
    agent = {
        "Config": {"Datacenter": "dc1", "NodeName": "a", "Server": False},
        "DebugConfig": {"DataDir": "", "BindAddr": "127.0.0.1", "ConnectEnabled": has_mesh},
        "Stats": {},
    }
    monkeypatch.setattr(Client, "execute", lambda *_: AgentSelf.from_raw(agent))
    main(["migrate", "check", "-agent-only", "-format=json", "--", f"-hcl=connect {{ {setting} }}"])
    assert ("connect.enabled" in str(json.loads(capsys.readouterr().out)["Warnings"])) == warns
