"""`mesh why` for a URL: the gateway's decisions, and then the explanation of its call to each backend."""

from collections.abc import Mapping, Sequence
from copy import replace
from typing import NamedTuple
from urllib.parse import urlsplit

from proconsul.diagnostics.calls.collector import collect, diagnose_and_measure
from proconsul.diagnostics.calls.evaluator import stage_of
from proconsul.diagnostics.calls.facts import Fact, Facts, Listed, MeshCall
from proconsul.diagnostics.calls.instances import counted
from proconsul.diagnostics.calls.report import (
    Hop,
    Path,
    Report,
    Verdict,
    as_sentence,
    mixed,
    worst,
)
from proconsul.diagnostics.client import FAILURES
from proconsul.diagnostics.edge.collector import absence_of
from proconsul.diagnostics.edge.probes import probe_dns, probe_listener
from proconsul.diagnostics.edge.sites import fetch_summaries
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.catalog.types import API_GATEWAY, CheckServiceNode
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.edge_summary import (
    BackendShare,
    EdgeStep,
    EdgeSummary,
    EdgeTrace,
    UrlRequest,
)
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scope import run_concurrently

REQUEST_CHARS_MAX = 4096
_DEFAULT_PORTS = {"http": 80, "https": 443}


def parse_request(url: str, method: str = "", headers: Sequence[str] = ()) -> UrlRequest:
    """Parses a URL, and headers such as "Accept: text/html". Raises `ValueError`."""
    if sum(map(len, (url, method, *headers))) > REQUEST_CHARS_MAX:
        raise ValueError(f"the request has more than {REQUEST_CHARS_MAX} characters")
    parts = urlsplit(url) if url.isascii() else None
    if not (parts and parts.hostname and parts.scheme in _DEFAULT_PORTS):
        raise ValueError("write the URL in ASCII, like https://shop.example.com/cart")
    values: dict[str, list[str]] = {}
    for header in headers:
        name, colon, value = header.partition(":")
        if not (name and colon):
            raise ValueError('write a header like "Name: value"')
        values.setdefault(name.strip().lower(), []).append(value.strip())
    return UrlRequest(
        scheme=parts.scheme,
        host=parts.hostname.removesuffix("."),
        port=parts.port or _DEFAULT_PORTS[parts.scheme],
        path=parts.path or "/",
        query=parts.query,
        method=method.upper() or "GET",
        headers={name: ",".join(repeated) for name, repeated in values.items()},
    )


class _PlacedTrace(NamedTuple):
    datacenter: str
    trace: EdgeTrace
    has_instances: bool

    @property
    def relevance(self) -> tuple[bool, ...]:
        """The gateways with the highest value are explained, since the URL is probably meant for them."""
        trace = self.trace
        return trace.knows_host, bool(trace.requests), self.has_instances


class UrlExplainer:
    """Explains one request. The source of `facts.call` is a gateway or "", and its destination the URL."""

    def __init__(self, facts: Facts, token: str, rpc: RpcCaller) -> None:
        self._facts = facts
        self._token = token
        self._rpc = rpc
        self._instances: list[CheckServiceNode] = []

    async def explain(self, request: UrlRequest, *, with_others: bool) -> Report:
        """Follows the request in the call's datacenter, and perhaps in all others with the gateway."""
        first = self._facts.call.datacenter
        hop = Hop("gateway", first)
        client = InventoryClient(self._rpc, self._token)
        try:
            summaries = await fetch_summaries(
                client, first, with_others=with_others, request=request
            )
        except FAILURES as error:
            return self._ending_with(Fact(error=str(error)).unknown_hop(hop))
        chosen = self._choose(summaries)
        running = [self._follow(placed) for placed in chosen if placed.has_instances]
        reports = list(await run_concurrently("gateways", running))
        for gap in client.gaps:
            silent = Hop("gateway", gap.datacenter).unknown(received_finding(gap))
            reports.append(self._ending_with(silent))
        if not reports:
            place = "any datacenter" if with_others and not client.unasked else first
            finding = causes.NO_LISTENER.found(f"No such API gateway is known in {first}.")
            if chosen:
                finding = as_sentence(absence_of(chosen[0].trace.gateway, place).finding(first))
            # A branch cannot see the gateways of other datacenters.
            return self._ending_with(hop.unknown(finding) if client.unasked else hop.fails(finding))
        report = _any_of(reports)
        if not (self._facts.home and self._instances):
            return report
        dns = await probe_dns(Hop("dns", self._facts.home), self._instances, request.host)
        return replace(report, paths=(*report.paths, Path("DNS", dns.verdict, (dns,), "extra")))

    def _choose(self, summaries: Mapping[str, EdgeSummary]) -> list[_PlacedTrace]:
        traces = [
            _PlacedTrace(datacenter, trace, gateway.instances > 0)
            for datacenter, summary in summaries.items()
            for gateway, trace in zip(summary.gateways, summary.traces, strict=False)
            if self._facts.call.source in ("", gateway.name)
        ]
        best = max((placed.relevance for placed in traces), default=())
        # A datacenter whose copy of the entries is outdated still gets requests.
        names = {placed.trace.gateway for placed in traces if placed.relevance == best}
        return [placed for placed in traces if placed.trace.gateway in names]

    async def _follow(self, placed: _PlacedTrace) -> Report:
        datacenter, trace, _ = placed
        gateway, healthy = await self._evaluate_instances(trace.gateway, datacenter)
        hops = [gateway, *(_as_hop(step, datacenter) for step in trace.steps)]
        if worst(hop.verdict for hop in hops) is Verdict.FAILS or not trace.backends:
            return self._ending_with(*hops)
        is_near = datacenter == self._facts.home
        now_s = self._facts.now.timestamp()
        if is_near and healthy:
            hop = Hop("connection", datacenter)
            hops += [await probe_listener(hop, healthy, each, now_s) for each in trace.requests]
        calls = [self._call_backend(placed, hops, share) for share in trace.backends]
        report = _any_of(await run_concurrently("backends", calls))
        if report.problem or is_near:
            return report
        return replace(report, caveat=f"Only an agent of {datacenter} can test the gateway's port.")

    async def _evaluate_instances(self, name: str, datacenter: str) -> tuple[Hop, InstanceRows]:
        """Returns the hop of a gateway, and its healthy instances."""
        hop = Hop("gateway", datacenter)
        found = await collect(
            lambda facts: facts.instances(name, datacenter, connect=False),
            self._facts_of(self._facts.call),
            self._token,
            self._rpc,
        )
        if found.error:
            return found.unknown_hop(hop), ()
        rows = [row for row in found.rows if row.service.kind == API_GATEWAY]
        self._instances += rows
        stage = stage_of(hop.hop, datacenter, Listed(rows))
        hop = counted(stage, f"instances of {name}")
        healthy = stage.arrival.healthy
        if not healthy:
            hop = hop.fails(causes.DOWN.found(hop.reason))
        elif len(healthy) < len(rows):
            hop = hop.depends(causes.DEGRADED.found(hop.reason))
        return hop, healthy

    async def _call_backend(
        self, placed: _PlacedTrace, earlier: list[Hop], share: BackendShare
    ) -> Report:
        hops = (*earlier, _as_hop(share.step, placed.datacenter))
        outer = self._ending_with(*hops)
        if share.step.fault:
            return outer
        call = MeshCall(placed.trace.gateway, share.service, placed.datacenter, path=share.path)
        inner = await diagnose_and_measure(self._facts_of(call), self._token, self._rpc)
        verdict = worst((outer.verdict, inner.verdict))
        paths = []
        for path in inner.paths:
            # A source that works would only repeat the gateway.
            later = (hop for hop in path.hops if hop.hop != "source" or hop.cause)
            paths.append(
                replace(path, verdict=worst((outer.verdict, path.verdict)), hops=(*hops, *later))
            )
        return replace(
            outer,
            verdict=verdict,
            problem=outer.problem if outer.verdict is verdict else inner.problem,
            paths=tuple(paths),
            caveat=inner.caveat,
        )

    def _facts_of(self, call: MeshCall) -> Facts:
        """Returns facts for a concurrent task. They share the responses that are known."""
        return replace(self._facts, call=call, missing={})

    def _ending_with(self, *hops: Hop) -> Report:
        """Returns the report with one path of these hops."""
        call = self._facts.call
        verdict = worst(hop.verdict for hop in hops)
        problem = next((hop for hop in hops if hop.cause and hop.verdict is verdict), None)
        path = Path(f"the gateway in {hops[0].datacenter}", verdict, hops)
        return Report("", call.destination, call.datacenter, verdict, problem, (path,))


def _as_hop(step: EdgeStep, datacenter: str) -> Hop:
    hop = Hop(step.hop, datacenter).with_details(step.details, len(step.details))
    if step.fault is None:
        return hop.works(step.reason)
    finding = as_sentence(step.fault.finding(datacenter))
    if finding.cause is causes.NEEDS_JWT:
        return hop.depends(finding)
    return hop.unknown(finding) if finding.severity is Severity.UNKNOWN else hop.fails(finding)


def _any_of(reports: Sequence[Report]) -> Report:
    """Combines alternatives, each of which gets some of the requests."""
    worst_verdict = worst(report.verdict for report in reports)
    first = next(report for report in reports if report.verdict is worst_verdict)
    caveats = (report.caveat for report in reports if report.caveat and not first.problem)
    return replace(
        first,
        verdict=mixed(report.verdict for report in reports),
        paths=tuple(path for report in reports for path in report.paths),
        caveat=next(caveats, ""),
    )
