"""Settings that admit more than their ACLs suggest are refused if they are new, and reported otherwise."""

import json
import re
from typing import Any
from unittest import mock

import pytest

from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.server.acl import auth_methods
from proconsul.server.acl.system import AclSystem
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.simulation.by_hand import configure
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}}
REFUSAL = r"not beginning a cluster: .* Turn on TLS .* set verify_incoming = false"


def _server(federation: Federation, name: str, **settings: Any) -> Machine:
    federation.token = "root"
    return configure(federation.machine("dc1", name, "server"), acl=ACL, **settings)


def _is_reported(server: Machine, cause: str) -> bool:
    status = server.try_run("federation status")
    return status.status != 0 and cause in status.output


def _set_verify_incoming(server: Machine, *, is_set: bool) -> None:
    setting = {"tls": {"internal_rpc": {"verify_incoming": False}}} if is_set else {}
    (server.config / "tls.json").write_text(json.dumps(setting))


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.ci)])
def test_servers_with_denying_acls_found_no_cluster_without_a_word_on_tls(
    federation: Federation, count: int
) -> None:
    first = _server(federation, "s0", bootstrap_expect=count)
    others = [
        _server(federation, f"s{n}", bootstrap_expect=count, retry_join=[first.address])
        for n in range(1, count)
    ]
    servers = [first, *others]
    federation.sleep(30)
    assert not any(server.http("GET", "/v1/kv/?keys").status in (200, 404) for server in servers)
    assert any(re.search(REFUSAL, line) for line in federation.journal.lines)
    for server in servers:
        server.power_off()
        configure(server, verify_incoming=False)
    federation.until(lambda: all(server.is_ready() for server in servers))
    assert not _is_reported(first, "server-port-open")


@pytest.mark.ci
def test_an_existing_cluster_and_its_new_servers_start_and_report_it(
    federation: Federation,
) -> None:
    s1 = federation.machine("dc1", "s1", "server")
    s1.config.mkdir(parents=True)
    _set_verify_incoming(s1, is_set=True)
    federation.token = "root"
    federation.until(configure(s1, acl=ACL, bootstrap=True).is_ready)
    s1.power_off()
    _set_verify_incoming(s1, is_set=False)
    federation.until(configure(s1).is_ready)
    s2 = _server(federation, "s2", bootstrap_expect=3, retry_join=[s1.address])
    federation.until(s2.is_ready)
    for server in (s1, s2):
        federation.until(lambda: _is_reported(s1, "server-port-open"))
        _set_verify_incoming(server, is_set=True)
        server.run("reload")
    federation.until(lambda: not _is_reported(s1, "server-port-open"))


@pytest.mark.ci
def test_a_pod_of_the_helm_chart_founds_its_cluster_and_reports_it(federation: Federation) -> None:
    join = ["consul-server.mesh.svc:8301"]
    pod = _server(federation, "consul-server-0", bootstrap_expect=1, retry_join=join)
    federation.until(lambda: _is_reported(pod, "server-port-open"))


@starts_from(one_server)
def test_discovery_without_audiences_is_refused_and_a_stored_method_is_reported(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    config = {"OIDCDiscoveryURL": "https://issuer.example"}
    method = {"Name": "ci", "Type": "jwt", "Config": config}
    with mock.patch.object(JwtValidator, "probe", mock.AsyncMock()):
        for audiences in ({}, {"boundaudiences": []}):
            response = s1.http(
                "PUT", "/v1/acl/auth-method", method | {"Config": config | audiences}
            )
            assert b"set BoundAudiences" in response.body
        assert not s1.get("/v1/acl/auth-methods")
        with mock.patch.object(auth_methods, "lacks_audiences", return_value=False):
            s1.put("/v1/acl/auth-method", method)
        federation.until(lambda: _is_reported(s1, "jwt-any-audience"))
        s1.put("/v1/acl/auth-method", method | {"Config": config | {"BoundAudiences": ["consul"]}})
    federation.until(lambda: not _is_reported(s1, "jwt-any-audience"))


@starts_from(one_server)
def test_garbled_rules_are_refused_and_stored_ones_keep_working_with_a_finding(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    # Go's clients pass on this character for a byte of Windows-1252.
    rules = 'key_prefix "" { policy = "read" } key_prefix "b\ufffdro/" { policy = "deny" }'
    policy = {"Name": "office", "Rules": rules}
    assert b"save the rules as UTF-8" in s1.http("PUT", "/v1/acl/policy", policy).body
    with mock.patch.object(AclSystem, "check_rules", mock.AsyncMock()):
        stored = s1.put("/v1/acl/policy", policy)
    federation.until(lambda: _is_reported(s1, "garbled-rules"))
    assert stored["ID"] in s1.try_run("federation status").output
    path = f"/v1/acl/policy/{stored['ID']}"
    assert s1.put(path, policy | {"Description": "new"})["Rules"] == rules
    s1.put(path, policy | {"Rules": "# Zo\ufffd\n" + rules.replace("\ufffd", "ü")})
    federation.until(lambda: not _is_reported(s1, "garbled-rules"))


@starts_from(one_server)
def test_the_status_names_a_nomad_server_without_mesh_write(federation: Federation) -> None:
    s1 = federation["s1"]
    token = s1.put(
        "/v1/acl/token", {"TemplatedPolicies": [{"TemplateName": "builtin/nomad-server"}]}
    )
    federation.until(lambda: token["AccessorID"] in s1.try_run("federation status").output)
    assert "acl policy create -name nomad-mesh" in s1.try_run("federation status").output
