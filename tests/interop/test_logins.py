"""Logins with real Vault as the OIDC issuer, with a real kube-apiserver, and in a quorum with Consul 1.8."""

import http.client
import json
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from proconsul.dev.ports import free_port
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import (
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    until,
)
from tests.interop.login_support import acl, login, may_register, secure_client
from tests.support import peers
from tests.support.issuer_support import Issuer

pytestmark = [*needs_consul, pytest.mark.nightly]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with secure_client(tmp_path_factory.mktemp("logins")) as client:
        yield client


@contextmanager
def running(program: str, arguments: str, home: Path) -> Iterator[None]:
    with (
        (home / f"{Path(program).name}.log").open("wb") as log,
        subprocess.Popen(
            [program, *arguments.split()], stdout=log, stderr=log, cwd=home, env={"HOME": str(home)}
        ) as process,
    ):
        try:
            yield
        finally:
            process.kill()


def https(
    port: int, ca: Path, path: str, body: Any = None, token: str = "root", method: str = ""
) -> Any:
    """Calls Vault or Kubernetes, which must succeed."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(ca)
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with closing(
        http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=tls)
    ) as connection:
        connection.request(
            method or ("POST" if body else "GET"), path, body and json.dumps(body), headers
        )
        response = connection.getresponse()
        text = response.read()
    assert response.status < 300, (path, text)
    return json.loads(text or "null")


def test_vault_is_discovered_over_tls_and_rotates_its_key(
    agent: AgentProcess, tmp_path: Path
) -> None:
    port = free_port()
    ca = tmp_path / "vault-ca.pem"
    oidc = "/v1/identity/oidc"
    vault = partial(https, port, ca)
    flags = (
        f"-dev-tls-cert-dir={tmp_path} -dev-root-token-id=root -dev-listen-address=127.0.0.1:{port}"
    )
    with running(peers.vault(), f"server -dev-tls {flags}", tmp_path):
        until(lambda: vault("/v1/auth/token/lookup-self"))
        vault("/v1/sys/auth/userpass", {"type": "userpass"})
        vault(
            "/v1/sys/policy/ids", {"policy": 'path "identity/oidc/*" { capabilities = ["read"] }'}
        )
        vault("/v1/auth/userpass/users/ada", {"password": "p", "policies": "ids"})
        user = vault("/v1/auth/userpass/login/ada", {"password": "p"})["auth"]["client_token"]
        vault(f"{oidc}/key/k", {"allowed_client_ids": "*"})
        for audience in ("consul", "other"):
            vault(
                f"{oidc}/role/{audience}",
                {"key": "k", "client_id": audience, "template": '{"app": "web"}'},
            )

        def login_for(audience: str) -> tuple[int, Any]:
            return login(
                agent, "vault", vault(f"{oidc}/token/{audience}", token=user)["data"]["token"]
            )

        config = {
            "OIDCDiscoveryURL": f"https://127.0.0.1:{port}{oidc}",
            "BoundAudiences": ["consul"],
            "ClaimMappings": {"app": "app"},
        }
        write = partial(
            call, agent, "PUT", "/v1/acl/auth-method/vault", {"Type": "jwt", "Config": config}
        )
        assert "certificate verify failed" in write()[2]
        config["OIDCDiscoveryCACert"] = ca.read_text()
        assert write()[0] == 200, write()
        acl(agent, "binding-rule create -method vault -bind-name ${value.app}")
        assert may_register(agent, login_for("consul")[1]["SecretID"], "web")
        assert "audience" in login_for("other")[1]
        for _ in range(2):  # Vault publishes the next key in advance
            vault(f"{oidc}/key/k/rotate", {"verification_ttl": "1s"})
        assert login_for("consul")[0] == 200


@pytest.fixture
def kubernetes(tmp_path: Path) -> Iterator[tuple[int, Path]]:
    """Yields the port and the CA file of an API server with RBAC."""
    port = free_port()
    store = f"http://127.0.0.1:{free_port()}"
    peer = f"http://127.0.0.1:{free_port()}"
    (tmp_path / "users").write_text("root,root,1,system:masters\n")
    (tmp_path / "key").write_bytes(
        Issuer().key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    )
    etcd = f"--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls={peer}"
    apiserver = (
        f"--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=. "
        "--advertise-address=192.0.2.1 --service-cluster-ip-range=10.0.0.0/24 --authorization-mode=RBAC "
        "--token-auth-file=users --service-account-issuer=https://kubernetes.default.svc "
        "--service-account-key-file=key --service-account-signing-key-file=key"
    )
    with (
        running(peers.etcd(), etcd, tmp_path),
        running(peers.kube_apiserver(), apiserver, tmp_path),
    ):
        ca = tmp_path / "apiserver.crt"
        until(lambda: https(port, ca, "/api/v1/namespaces/default"), interval_s=0.5)
        yield port, ca


def test_service_accounts_of_kubernetes_log_in(
    agent: AgentProcess, kubernetes: tuple[int, Path]
) -> None:
    (port, ca) = kubernetes
    kube = partial(https, *kubernetes)

    def account(namespace: str, name: str, alias: str = "", **spec: Any) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts"
        annotations = {"consul.hashicorp.com/service-name": alias} if alias else {}
        kube(path, {"metadata": {"name": name, "annotations": annotations}})
        return kube(f"{path}/{name}/token", {"spec": spec})["status"]["token"]

    kube("/api/v1/namespaces", {"metadata": {"name": "shop"}})
    reviewer = account("default", "reviewer")
    web = account("shop", "web")
    acl(
        agent,
        f"auth-method create -name k8s -type kubernetes -kubernetes-host https://127.0.0.1:{port} "
        f"-kubernetes-ca-cert @{ca} -kubernetes-service-account-jwt {reviewer}",
    )
    rule = "-bind-name ${serviceaccount.name} -selector serviceaccount.namespace==shop"
    acl(agent, f"binding-rule create -method k8s {rule}")
    assert "may create tokenreviews" in login(agent, "k8s", web)[1]

    rbac = "/apis/rbac.authorization.k8s.io/v1"
    named = {"metadata": {"name": "reviewer"}}
    rules = [
        {
            "apiGroups": ["authentication.k8s.io"],
            "resources": ["tokenreviews"],
            "verbs": ["create"],
        },
        {"apiGroups": [""], "resources": ["serviceaccounts"], "verbs": ["get"]},
    ]
    kube(f"{rbac}/clusterroles", named | {"rules": rules})
    subjects = [{"kind": "ServiceAccount", "namespace": "default", "name": "reviewer"}]
    role = {"kind": "ClusterRole", "name": "reviewer"}
    kube(f"{rbac}/clusterrolebindings", named | {"roleRef": role, "subjects": subjects})
    secret = until(lambda: login(agent, "k8s", web)[1]["SecretID"])
    assert may_register(agent, secret, "web")
    assert not may_register(agent, secret, "db")
    assert may_register(
        agent, login(agent, "k8s", account("shop", "pg", "db"))[1]["SecretID"], "db"
    )
    for jwt in (
        account("default", "web"),
        account("shop", "a", audiences=["other"]),
        Issuer().sign(),
        "root",
    ):
        assert login(agent, "k8s", jwt)[0] == 403
    kube("/api/v1/namespaces/shop/serviceaccounts/web", method="DELETE")
    assert login(agent, "k8s", web)[0] != 200


@pytest.mark.parametrize(
    ("first", "second"), [(OURS, THEIRS), (THEIRS, OURS)], ids=["ours leads", "Consul leads"]
)
def test_logins_work_in_a_mixed_quorum(
    first: tuple[str, ...], second: tuple[str, ...], tmp_path: Path
) -> None:
    with closing(Agents(tmp_path)) as agents:
        leader = acl_ready(agents.server(first, "s1", performance=STEADY, **acls(agent=MASTER)))
        follower = agents.server(
            second, "s2", bootstrap=False, retry_join=[leader.address], **acls(agent=MASTER)
        )
        until(lambda: call_json(follower, "GET", "/v1/acl/policies?stale"))
        issuer = Issuer()
        acl(
            follower,
            "auth-method create -name m -type jwt -max-token-ttl 1m",
            "-config",
            json.dumps(issuer.config()),
        )
        acl(follower, "binding-rule create -method m -bind-name ${value.name}")
        token = login(follower, "m", issuer.sign())[1]
        for path in ("auth-method/m", "binding-rules", f"token/{token['AccessorID']}"):
            read = partial(call_json, method="GET", target=f"/v1/acl/{path}?stale")
            until(lambda read=read: read(leader) == read(follower))
        assert may_register(follower, token["SecretID"], "web")
        templated = {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}
        ours = leader if leader.ours else follower
        assert "server of Consul" in call(ours, "PUT", "/v1/acl/token", templated)[2]
        if leader.ours:
            reader = acl(leader, "token create -policy-name builtin/global-read-only")["SecretID"]
            until(lambda: call(follower, "GET", "/v1/agent/self", token=reader)[0] == 200)
            until(
                lambda: not may_register(follower, token["SecretID"], "web"), interval_s=1
            )  # it expires
