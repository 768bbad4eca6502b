"""`services add`, grants and `status`, through restores, promotions and reboots.

See docs/design/certificates.md.
"""

import json
from pathlib import Path

import pytest

from tests.sim.federation.layouts import starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

FAILOVERS = "/v1/config/service-failover"


def granted_client(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway")
    line = federation.invite("dc2", "-role client -service api")
    federation.join(federation.machine("dc2", "app", "client"), line)
    federation["s1"].run("intention create web api")


pytestmark = starts_from(granted_client)


def deploy(federation: Federation) -> tuple[AddedService, AddedService]:
    web = AddedService(federation["s1"], "web", ["api"])
    api = AddedService(federation["app"], "api")
    federation.until(lambda: web.calls(api, "api"), 30)
    return web, api


def files_of(machine: Machine) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in machine.config.rglob("*") if path.is_file()}


@pytest.mark.ci
def test_a_call_finds_its_service_wherever_it_runs_and_dns_stays_local(
    federation: Federation,
) -> None:
    (web, api) = deploy(federation)
    s1 = federation["s1"]
    assert s1.dig("api.service.consul") == "NXDOMAIN"
    assert not any(federation.token.encode() in data for data in files_of(api.machine).values())
    near = AddedService(s1, "api", options="-shared")
    federation.until(lambda: web.calls(near, "api"), 30)
    near.remove()
    federation.until(lambda: web.calls(api, "api"), 30)

    s1.put("/v1/config", {"Kind": "service-failover", "Name": "*", "Mode": "none"})
    federation.until(lambda: [row["Name"] for row in s1.get(FAILOVERS)] == ["*"], 5)
    federation.until(lambda: not web.calls(api, "api"), 10)


def test_a_machine_gets_only_its_granted_names(federation: Federation) -> None:
    app = federation["app"]
    before = files_of(federation["app"])
    for machine, name in ((app, "db"), (federation["t1"], "api")):
        refusal = machine.as_root(f"services add {name} -port 80")
        assert f"`proconsul machines grant dc2/{machine} {name}`" in refusal.output
    assert files_of(app) == before
    assert (
        "Permission denied"
        in app.try_run("machines grant app db", token=app.agent.tokens.agent).output
    )
    for name in ("consul", "mesh-gateway", "api-sidecar-proxy", "API", "*"):
        assert "400" in app.try_run(f"machines grant app {name}").output
    too_many = " ".join(f"job{number}" for number in range(256))
    for command in ("grant nobody db", "withdraw app db", f"grant app {too_many}"):
        assert "400" in app.try_run(f"machines {command}").output
    assert app.as_root("services add api -port 80")
    assert "app may run api, db." in app.run("machines grant app db")

    app.lose_disk()
    federation.sleep(30)
    federation.join(app)
    assert "no grant of the name api" in app.as_root("services add api -port 80").output


def test_the_token_of_a_service_changes_only_its_own_instance(federation: Federation) -> None:
    (web, api) = deploy(federation)
    s1 = federation["s1"]
    t1 = federation["t1"]
    elsewhere = {"Node": "t1", "SkipNodeUpdate": True, "Service": {"Service": "api"}}
    for machine, token, path, body in (
        (t1, api.token, "agent/service/register", {"Name": "api"}),
        (api.machine, api.token, "agent/service/register", {"Name": "web"}),
        (api.machine, api.token, "catalog/register", elsewhere),
        (s1, web.token, "config", {"Kind": "service-resolver", "Name": "web"}),
        (s1, web.token, "connect/intentions/exact?source=a&destination=web", {"Action": "allow"}),
    ):
        assert machine.http("PUT", f"/v1/{path}", body, token).status == 403, path
    for name in ("web", "api?dc=dc1"):
        assert (
            api.machine.http("GET", f"/v1/agent/connect/ca/leaf/{name}", token=api.token).status
            == 403
        )


@pytest.mark.nightly
def test_services_outlast_a_restore_from_before_them_a_promotion_and_reboots(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    before = federation.snapshot("dc1")
    web, api = deploy(federation)
    s1.run(f"snapshot restore {before}")
    federation.until(lambda: web.is_accepted_by(s1) and api.is_accepted_by(s1), 15)
    federation.until(s1.status)
    federation.promote("dc2")
    for machine in federation.machines.values():
        machine.power_off()
        machine.power_on()
    federation.until(lambda: web.calls(api, "api"))
    s1.run("intention create -replace -deny web api")
    federation.until(lambda: not web.calls(api, "api"), 20)


def test_no_restore_undoes_a_withdrawal(federation: Federation) -> None:
    (web, api) = deploy(federation)
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshots = {server: federation.snapshot(server.datacenter) for server in (s1, t1)}
    s1.run("machines withdraw dc2/app api")
    federation.until(lambda: not web.calls(api, "api"), 10)
    for server, snapshot in snapshots.items():
        server.run(f"snapshot restore {snapshot}")
        assert not api.is_accepted_by(server)
    federation.sleep(90)
    assert not any(map(api.is_accepted_by, federation.machines.values()))
    assert not t1.get("/v1/catalog/connect/api")
    assert "services add api" in api.machine.as_root("status").output

    withdrawn = api.token
    api.deploy()
    assert api.token != withdrawn
    federation.until(lambda: web.calls(api, "api"), 60)


@pytest.mark.ci
def test_repeating_the_command_replaces_a_deleted_token_and_keeps_the_ports(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    path = federation["s1"].config / "service-web.json"
    for name, port in (("api", 8080), ("db", 5432)):
        assert s1.as_root(f"services add {name} -port {port}")
    assert "api at 127.0.0.1:20000" in s1.as_root("services add web -port 80 -upstream api").output
    changed = s1.as_root("services add web -port 81 -upstream db,api").output
    assert "db at 127.0.0.1:20001" in changed
    assert "api at 127.0.0.1:20000" in changed
    assert "identity of web" in s1.as_root("services add shop -port 82 -upstream db").output
    second = s1.as_root("services add shop -port 82 -upstream db.from.shop").output
    assert "db at 127.0.0.1:20002" in second
    assert "is in use" in s1.as_root("services add shop -port 82 -upstream db:20000").output

    before = json.loads(path.read_text())["service"]
    s1.run(f"acl token delete -id {s1.get('/v1/acl/token/self', before['token'])['AccessorID']}")
    assert s1.as_root("services add web")
    after = json.loads(path.read_text())["service"]
    assert {key for key in after if after[key] != before[key]} == {"token"}

    path.write_text(json.dumps({"service": after | {"tags": ["mine"]}}))
    assert s1.as_root("services add web -port 80 -tag flag")
    assert s1.get("/v1/agent/service/web")["Tags"] == ["mine", "flag"]


@pytest.mark.nightly
def test_a_dry_run_and_a_removal_leave_nothing_behind(federation: Federation) -> None:
    s1 = federation["s1"]
    app = federation["app"]

    def traces() -> object:
        return (
            files_of(app),
            s1.get("/v1/acl/tokens"),
            app.get("/v1/catalog/services"),
            s1.get(FAILOVERS),
        )

    before = traces()
    assert (
        "http://127.0.0.1:80/health"
        in app.as_root("services add api -port 80 -check /health -dry-run").output
    )
    assert traces() == before
    api = AddedService(app, "api")
    s1.power_off()
    assert app.as_root("services add api -port 81"), "a change needs no primary"
    assert "repeat the command" in app.as_root("services remove api").output
    s1.power_on()
    federation.until(s1.status)
    api.remove()
    federation.until(lambda: traces() == before, 10)


@pytest.mark.nightly
def test_the_status_needs_no_token_and_no_agent(federation: Federation) -> None:
    deploy(federation)
    s1, t1, app = (federation[name] for name in ("s1", "t1", "app"))
    for machine, link in ((s1, "dc2"), (t1, "dc1"), (app, "dc1")):
        assert (
            f"Link to {link}"
            in federation.until(lambda machine=machine: machine.as_root("status"), 20).output
        )
    for command in ("members", "catalog services", "catalog nodes"):
        assert "No token was given" in app.try_run(command, token="").output

    s1.as_root("services add shop -port 80 -upstream apii:5000,api")
    shown = s1.as_root("status").output
    assert "apii is not registered" in shown
    assert "its calls are denied" in shown

    s1.stop("gateway")
    federation.sleep(15)
    for machine in (t1, app):
        assert "!  Link to dc1" in machine.as_root("status").output
    app.stop("agent")
    (app.config / "local.hcl").write_text("ports {")
    result = app.as_root("status -format json")
    rows = {row["Subject"]: row for row in json.loads(result.output)}
    assert result.status == 1
    assert "local.hcl" in rows["Configuration"]["Remedy"]
    assert rows["Certificate"]["State"].startswith("valid until")
    assert rows["Service api"]["Remedy"] == rows["Agent"]["Remedy"] != ""


def test_two_instances_share_a_token_until_the_last_is_removed(federation: Federation) -> None:
    app = federation["app"]
    old = AddedService(app, "api", ["db"])
    port = app.get("/v1/agent/service/api")["Port"]
    assert "its own -port" in app.as_root(f"services add api -id api-v2 -port {port}").output
    assert "lower-case" in app.as_root("services add api -id ../x -port 81").output
    added = app.as_root("services add api -id api-v2 -port 81 -upstream db.mesh.consul:80").output
    assert "-sidecar-for api-v2" in added
    assert "api-v2 reaches db at 127.0.0.1:20000 if an intention allows it" in added
    assert "an instance of api" in app.as_root("services add api-v2 -port 82").output
    old.remove()
    assert "one of these: api-v2" in app.as_root("services remove api").output
    assert app.as_root("services add api -id api-v2")
    assert "Service api-v2" in app.as_root("status").output
    assert old.is_accepted_by(federation["s1"])
    assert app.as_root("services remove api-v2")
    assert not old.is_accepted_by(federation["s1"])


@pytest.mark.ci
def test_a_timeout_reaches_the_sidecar_of_an_http_service(federation: Federation) -> None:
    app = federation["app"]

    def timeout_ms() -> object:
        config = app.get("/v1/agent/service/api-sidecar-proxy")["Proxy"].get("Config", {})
        return config.get("local_request_timeout_ms")

    assert "add -protocol" in app.as_root("services add api -port 80 -timeout 5s").output
    assert "the called service" in app.as_root("services add api -upstream db -timeout 5s").output
    assert app.as_root("services add api -port 80 -protocol http -timeout 5s")
    assert app.as_root("services add api")
    assert timeout_ms() == 5000
    assert "did not repeat: -timeout 5s" in app.as_root("services add api -port 80").output
    assert timeout_ms() is None


def test_a_withdrawal_deregisters_instances_with_any_id(federation: Federation) -> None:
    assert federation["app"].as_root("services add api -id blue -port 80")
    federation.until(lambda: len(federation["t1"].get("/v1/catalog/node/app")["Services"]) == 2, 5)
    federation["s1"].run("machines withdraw dc2/app api")
    federation.until(lambda: not federation["t1"].get("/v1/catalog/node/app")["Services"], 10)


@pytest.mark.ci
def test_a_program_that_only_calls_gets_the_remote_port_and_is_not_in_dns(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    assert federation["app"].as_root("services add api -port 8080")
    federation.until(lambda: federation["t1"].get("/v1/catalog/service/api"), 5)
    for wrong in ("-check /", "-meta a", "-meta outbound-only=no", "-upstream-bind 0.0.0.0"):
        refused = s1.as_root(f"services add web -upstream api {wrong}")
        assert not refused
        assert wrong.split()[0] in refused.output
    assert s1.as_root("services add web -port 80")
    assert s1.as_root("services add web -port 0 -upstream api,api.dc2 -meta team=a")
    listed = s1.as_root("services names").output
    assert "api.mesh.consul:8080" in listed
    assert "api.dc2.mesh.consul:8080" in listed
    (entry,) = federation.until(lambda: s1.get("/v1/health/service/web?passing"), 10)
    assert entry["Service"]["Meta"]["team"] == "a"
    assert s1.http("POST", "/v1/query", {"Name": "web", "Service": {"Service": "web"}})
    assert s1.dig("web.service.consul") == s1.dig("web.query.consul") == "NXDOMAIN"
    s1.put("/v1/agent/service/register", {"Name": "web", "ID": "other", "Address": "10.9.9.9"})
    federation.until(lambda: s1.dig("web.service.consul") == ["10.9.9.9"], 10)
