"""The report on peerings as the response of an RPC.

Release 0.3.0 takes a problem's severity from its `Health`, so we still send that. Remove in 0.5.0.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import asdict, replace

from proconsul.domain.base import prepared
from proconsul.domain.diagnosis.catalog import received_remedy
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.states import ServerReport
from proconsul.domain.golang.json import to_json
from proconsul.peering.status.report import PeeringReport, health_of


class _Problem(FindingRow, frozen=True):
    health: str = ""


def encode_peering(report: PeeringReport) -> ServerReport:
    """Returns the response that every supported release can read."""
    peers = tuple(replace(peer, problems=_sent(peer.problems)) for peer in report.peers)
    return ServerReport(to_json(PeeringReport(peers, _sent(report.problems))).decode())


def decode_peering(response: ServerReport) -> PeeringReport:
    """Returns the report of a server of any supported release. Raises `msgspec.DecodeError`."""
    report = msgspec.json.decode(response.document, type=prepared(PeeringReport))
    peers = tuple(replace(peer, problems=_received(peer.problems)) for peer in report.peers)
    return PeeringReport(peers, _received(report.problems))


def _sent(problems: Iterable[FindingRow]) -> tuple[_Problem, ...]:
    return tuple(_Problem(**asdict(row), health=health_of(row)) for row in problems)


def _received(problems: Iterable[FindingRow]) -> tuple[FindingRow, ...]:
    return tuple(row.with_steps(received_remedy(row.remedy, row.steps)) for row in problems)
