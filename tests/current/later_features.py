"""What Consul gained after 1.16, written into a federation."""

import json
from functools import partial
from typing import Any

from proconsul.dev.api import Api
from proconsul.dev.waiting import until
from proconsul.dev.world import World
from tests.e2e.e2e_support import settles
from tests.support.issuer_support import Issuer

PORTS = [{"Name": "admin", "Port": 9001}, {"Name": "http", "Port": 9000, "Default": True}]
TEAM_PERMISSIONS = [
    {
        "Action": "allow",
        "HTTP": {
            "PathPrefix": "/admin/team",
            "Header": [{"Name": "x-team", "Contains": "BLUE", "IgnoreCase": True}],
        },
    }
]
_CERTIFICATE = {"Kind": "file-system-certificate", "Name": "site"}
_LISTENER = {"Name": "https", "Port": 8444, "Protocol": "http", "MaxRequestHeadersKB": 96}
_FILTERS = {"RetryFilter": {"NumRetries": 2}, "TimeoutFilter": {"RequestTimeout": 5 * 10**9}}
_ENTRIES: list[dict[str, Any]] = [
    {"Kind": "service-defaults", "Name": "shop", "Protocol": "http", "MaxRequestHeadersKB": 96},
    {
        "Kind": "service-router",
        "Name": "shop",
        "Routes": [{"Match": {"HTTP": {"PathPrefix": "/Cart", "CaseInsensitive": True}}}],
    },
    {"Kind": "mesh", "HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}},
    {
        "Kind": "terminating-gateway",
        "Name": "out",
        "Services": [{"Name": "legacy", "DisableAutoHostRewrite": True}],
    },
    {**_CERTIFICATE, "Certificate": "/etc/site.pem", "PrivateKey": "/etc/site.key"},
    {
        "Kind": "api-gateway",
        "Name": "edge",
        "Defaults": {"MaxConnections": 50},
        "Listeners": [{**_LISTENER, "TLS": {"Certificates": [_CERTIFICATE]}}],
    },
    {
        "Kind": "http-route",
        "Name": "shop",
        "Parents": [{"Kind": "api-gateway", "Name": "edge"}],
        "Rules": [
            {
                "Filters": _FILTERS,
                "ResponseFilters": {"Headers": [{"Set": {"x-shop": "1"}}]},
                "Services": [{"Name": "shop", "Limits": {"MaxConnections": 5}}],
            }
        ],
    },
]
_WRITTEN_AGAIN = ("service-defaults", "service-router", "file-system-certificate")


class LaterFeatures:
    """Writes the features into a world of Consul, and checks that they keep their effect."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._issuer = Issuer()
        primary = world.api(world.servers()[0])
        for entry in _ENTRIES:
            primary.put("/v1/config", entry)
        self._token = self._write_acls(primary)
        for client in world.clients():
            world.api(client).put("/v1/agent/service/register", {"Name": "shop", "Ports": PORTS})
            service = {"Service": "printer", "Ports": PORTS}
            node = {"Node": "external", "Address": "192.0.2.1", "Service": service}
            world.api(client).put("/v1/catalog/register", node)
        self._log_in()
        self.check()

    def check(self) -> None:
        """Waits until the services have their ports, and a token has the permissions of its templates."""
        settles(self._check_effects)

    def check_writes(self) -> None:
        """Writes such features under other names, and deletes them again. The first ones stay untouched."""
        primary = self._world.api(self._world.clients()[0])
        entries = [row | {"Name": "other"} for row in _ENTRIES if row["Kind"] in _WRITTEN_AGAIN]
        for entry in entries:
            until(partial(primary.put, "/v1/config", entry), f"{entry['Kind']} is written")
        routes = primary.get("/v1/config/service-router/other")["Routes"]
        assert routes[0]["Match"]["HTTP"]["CaseInsensitive"]
        token = self._log_in()
        assert token["Name"].startswith("ci-web")  # Consul appends a number.
        assert token["Policies"][0]["Name"] == "app"
        assert [*token["TemplatedPolicies"][0]["TemplateVariables"].values()] == ["web"]
        paths = [f"/v1/config/{entry['Kind']}/other" for entry in reversed(entries)]
        paths.append(f"/v1/acl/token/{token['AccessorID']}")
        settles(partial(self._check_copies, paths, exist=True))
        for path in paths:
            primary.delete(path)
        settles(partial(self._check_copies, paths, exist=False))

    def _check_copies(self, paths: list[str], *, exist: bool) -> None:
        for server in self._world.servers():
            for path in paths:
                status = self._world.api(server).request("GET", f"{path}?stale")[0]
                assert (status == 200) == exist, (server.name, path, status)

    def _write_acls(self, api: Api) -> str:
        def templates(name: str, variable: str) -> list[dict[str, Any]]:
            return [{"TemplateName": f"builtin/{name}", "TemplateVariables": {"Name": variable}}]

        api.put(
            "/v1/acl/role", {"Name": "edge", "TemplatedPolicies": templates("api-gateway", "edge")}
        )
        # A secondary of Consul 2.0.4 crashes on a replicated template without variables.
        nomad = [{"TemplateName": "builtin/nomad-server"}, {"TemplateName": "builtin/dns"}]
        api.put("/v1/acl/token", {"Local": True, "TemplatedPolicies": nomad})
        method: dict[str, Any] = {"Name": "ci", "Type": "jwt", "TokenLocality": "global"}
        method |= {"Config": self._issuer.config()}
        api.put("/v1/acl/auth-method", method | {"TokenNameFormat": "ci-${value.name}"})
        rule = {"AuthMethod": "ci", "BindType": "templated-policy", "BindName": "builtin/service"}
        api.put("/v1/acl/binding-rule", rule | {"BindVars": {"Name": "${value.name}"}})
        api.put("/v1/acl/binding-rule", rule | {"BindType": "policy", "BindName": "app"})
        token = {"Roles": [{"Name": "edge"}], "TemplatedPolicies": templates("service", "shop")}
        return str(json.loads(api.put("/v1/acl/token", token))["SecretID"])

    def _log_in(self) -> dict[str, Any]:
        api = self._world.api(self._world.clients()[0], token="")
        login = {"AuthMethod": "ci", "BearerToken": self._issuer.sign()}
        return dict(json.loads(until(lambda: api.post("/v1/acl/login", login), "a login works")))

    def _check_effects(self) -> None:
        requests = [
            {"Resource": "service", "Segment": name, "Access": "write"}
            for name in ("shop", "edge", "other")
        ]
        for client in self._world.clients():
            api = self._world.api(client, token=self._token)
            for name in ("shop", "printer"):
                services = [row["Service"] for row in api.get(f"/v1/health/service/{name}?passing")]
                ports = [(row["Port"], [port["Port"] for port in row["Ports"]]) for row in services]
                assert ports == [(9000, [9001, 9000])], (client.name, services)
            results = json.loads(api.post("/v1/internal/acl/authorize", requests))
            assert [row["Allow"] for row in results] == [True, True, False]
