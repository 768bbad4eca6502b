"""What a token that only reads the catalog learns from the servers' probes."""

from __future__ import annotations

from proconsul.federation.status import documents, reports


def test_the_links_have_nothing_about_machines_or_replication() -> None:
    private = reports.Probe(part=reports.HEALTH, reason="private")
    row = reports.DatacenterProbe(
        reason="public",
        problems=(reports.Probe(reason="public"),),
        warnings=(private, reports.Probe(reason="public")),
        findings=(private,),
        servers=(reports.ServerProbe(reason="private"),),
        gateways=(reports.GatewayProbe(reason="private"),),
    )
    gateway = reports.RegisteredGateway("gw", "id", "lan", "wan", failing_check="private")
    replica = reports.ReplicaProgress("tokens", running=True, last_error="private")
    whole = documents.encoded(
        reports.ProbeReport(
            reports.ProbeSummary("s1", "dc1", (row,)), {"dc1": [gateway]}, (replica,)
        )
    )
    links = documents.only_links(whole)
    assert (whole.document.count("private"), links.document.count("private")) == (6, 0)
    assert links.document.count("public") == 3
