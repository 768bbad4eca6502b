"""Two datacenters in memory, in which a gateway of dc1 publishes `web` as https://shop.test."""

import time
from copy import replace
from pathlib import Path
from typing import Any

from proconsul.diagnostics.calls.facts import Facts, MeshCall
from proconsul.diagnostics.calls.report import Report
from proconsul.diagnostics.edge.collector import report_edge
from proconsul.diagnostics.edge.report import EdgeReport
from proconsul.diagnostics.edge.url import UrlExplainer, parse_request
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from tests.support.blocking import run_blocking
from tests.support.certs import TestAuthority
from tests.support.edge_entries import Json, gateway, http_route, listener, protocol
from tests.support.why_support import NOW, TwoDatacenters

LISTENERS = listener("http", 80), listener("https", 443, "shop")


def shop_route(*rules: Json, name: str = "shop", **fields: Any) -> Json:
    defaults = {"Hostnames": ["shop.test"], "Parents": [{"Name": "edge", "SectionName": "https"}]}
    return http_route(name, *rules, **defaults | fields)


class PublishedSite(TwoDatacenters):
    """It has no entries until `publish`. The certificate has 24 of its 48 hours left."""

    def __init__(self) -> None:
        super().__init__()
        self.hours_later = 0
        self.last_known = LastKnown()
        self.calls: list[tuple[str, str]] = []
        for server in (self.dc1, self.dc2):
            vars(server)["unix_ns"] = lambda: time.time_ns() + self.hours_later * 3600 * 10**9
            server.fixed[methods.STATUS_LEADER] = "s1"

    def publish(self, folder: Path) -> None:
        files = TestAuthority(folder).issue("shop", ["shop.test", "*.shop.test"])
        pair = {
            "Certificate": Path(files.certificate).read_text(),
            "PrivateKey": Path(files.key).read_text(),
        }
        certificate = {"Kind": "inline-certificate", "Name": "shop", **pair}
        self.write(protocol("web"), certificate, gateway(*LISTENERS), shop_route())
        self.dc1.register("edge", kind="api-gateway")
        self.dc1.sidecar("web")

    def write(self, *entries: Json) -> None:
        """Stores entries in both datacenters without validation, as replication does."""
        for entry in entries:
            for server in (self.dc1, self.dc2):
                request = ConfigEntryRequest(
                    "upsert", server.datacenter, from_map(entry).normalize()
                )
                run_blocking(server.apply(MessageType.CONFIG_ENTRY, request))

    def report(self, datacenter: str = "dc1") -> EdgeReport:
        facts = self._facts(MeshCall("", "", datacenter))
        return run_blocking(report_edge(facts, "secret", self._call, with_others=True))

    def explain(self, url: str, method: str = "", *headers: str, datacenter: str = "dc1") -> Report:
        explainer = UrlExplainer(self._facts(MeshCall("", url, datacenter)), "secret", self._call)
        report = run_blocking(
            explainer.explain(parse_request(url, method, headers), with_others=True)
        )
        assert (report.problem is None) == (report.verdict == "works")
        return report

    def verdict(self, url: str = "https://shop.test/cart", datacenter: str = "dc1") -> str:
        report = self.explain(url, datacenter=datacenter)
        return f"{report.verdict}: {report.problem.cause}" if report.problem else "works"

    def _facts(self, call: MeshCall) -> Facts:
        return Facts(call, self.dc1.authorizer, self.default_allows, NOW)

    async def _call(self, method: Method, request: Any) -> Any:
        if method is methods.CATALOG_LIST_DATACENTERS:
            return ["dc1", "dc2"]
        if method is methods.FEDERATION_LAST_KNOWN:
            return self.last_known
        request = replace(request, datacenter=request.datacenter or "dc1")
        self.calls.append((request.datacenter, method.name))
        return await self.rpc(method, request)
