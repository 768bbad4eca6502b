"""The faults of a federation, what each side has to say about them, and the proof for one of them."""

import base64
import json
import shutil
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from proconsul.dev.spec import Host
from proconsul.pki import certs
from tests.e2e.e2e_support import settles
from tests.e2e.fault_site import ACL, OTHER, RECOVERY_TOKEN, Operator, Site
from tests.support.shifted_clock import ShiftedClock
from tests.support.status_json import findings_in

WRONG_KEY = base64.b64encode(b"k" * 32).decode()


def kill_envoy(site: Site, host: Host) -> None:
    site.proxies[host.name].kill()


def freeze_envoy(site: Site, host: Host) -> None:
    site.proxies[host.name].signal(signal.SIGSTOP)


def kill_agent(site: Site, host: Host) -> None:
    site.world.agent(host).kill()


def wrong_wan_address(site: Site, host: Host) -> None:
    site.start_gateway(host, "-expose-servers", "-wan-address=192.0.2.99:8443")


def wrong_wan_address_of_two(site: Site, host: Host) -> None:
    site.world.add_gateway(host.datacenter.name)
    wrong_wan_address(site, host)


def hide_servers(site: Site, host: Host) -> None:
    site.start_gateway(host, f"-wan-address={host.wan}:8443")


def close_firewall(site: Site, host: Host) -> None:
    (caller,) = site.world.gateways(OTHER[host.datacenter.name])
    site.iptables(host, f"-I INPUT -s {caller.wan} -p tcp --dport 8443 -j DROP")


def close_rpc_port(site: Site, host: Host) -> None:
    (gateway,) = site.world.gateways(host.datacenter.name)
    site.iptables(host, f"-I INPUT -s {gateway.lan} -p tcp --dport 8300 --syn -j DROP")


def _token_path(site: Site, secret: str) -> str:
    token = site.world.api(site.world.host("dc1-s1"), token=secret).get("/v1/acl/token/self")
    return f"/v1/acl/token/{token['AccessorID']}"


def revoke_service_read(site: Site, host: Host) -> None:
    rules = 'service "mesh-gateway" { policy = "write" } node_prefix "" { policy = "read" }'
    site.mesh.primary.put("/v1/acl/policy", {"Name": host.name, "Rules": rules})
    site.mesh.primary.put(
        _token_path(site, site.tokens[host.name]), {"Policies": [{"Name": host.name}]}
    )


def delete_token(site: Site, host: Host) -> None:
    site.mesh.primary.delete(_token_path(site, site.tokens[host.name]))


def delete_replication_token(site: Site, _host: Host) -> None:
    site.mesh.primary.delete(_token_path(site, ACL.replication))


def wrong_gossip_key(site: Site, host: Host) -> None:
    site.set_gossip_key(host.datacenter.name, WRONG_KEY)


def fail_first_join(site: Site, host: Host) -> None:
    site.world.agent(host).kill()
    shutil.rmtree(site.files(host) / "data" / "raft")
    site.configure(
        host, lambda config: config["acl"]["tokens"].update(agent_recovery=RECOVERY_TOKEN)
    )
    wrong_gossip_key(site, host)


def shift_clock(site: Site, host: Host, ahead_s: int) -> None:
    """Sets the wall clock of an agent ahead. The first call restarts the agent."""
    if host.name not in site.clocks:
        clock = site.clocks[host.name] = ShiftedClock(site.files(host), is_wrong=True)
        settings = (f"{name}={value}" for name, value in clock.environment.items())
        site.world.agent(host).argv[:0] = ["env", *settings]
        site.restart_agent(host)
    site.clocks[host.name].set_offset(ahead_s)


def advance_clock(site: Site, host: Host) -> None:
    """The server's clock gains three minutes, and then it signs a sidecar's certificate."""
    shift_clock(site, host, 180)
    site.restart_agent(site.services[host.datacenter.name].host)


def _certify(site: Site, host: Host, authority: certs.KeyPair, **fields: Any) -> None:
    role = certs.CertificateRole.SERVER
    datacenter = host.datacenter.name
    site.world.pki.replace(
        host, certs.create_certificate(authority, role, datacenter=datacenter, **fields)
    )
    site.world.api(host).put("/v1/agent/reload")


def expire_certificate(site: Site, host: Host) -> None:
    almost = datetime.now(UTC) - timedelta(days=1, seconds=-5)
    _certify(site, host, site.world.pki.authority, node=host.name, days=1, now=almost)


def foreign_certificate(site: Site, host: Host) -> None:
    _certify(site, host, certs.create_ca(), node=host.name)


def nameless_certificate(site: Site, host: Host) -> None:
    _certify(site, host, site.world.pki.authority)


def deny_intention(site: Site, host: Host) -> None:
    site.run(host, "proconsul intention create -replace -deny web api").check_returncode()


def lose_quorum(site: Site, host: Host) -> None:
    second = site.world.add_server(host.datacenter.name)

    @settles
    def both_vote() -> None:
        peers = site.world.api(host).get("/v1/operator/raft/configuration")["Servers"]
        assert [peer["Voter"] for peer in peers] == [True, True]

    kill_agent(site, second)


class Fault(NamedTuple):
    """Pairs are for dc1 and dc2. They have a cause and its suspects, `OK`, or `ANY`."""

    inject: Callable[[Site, Host], None]
    host: str
    status: tuple[str, str]
    """What `federation status` and the console's matrix say on the server, apart from dead services."""
    why: tuple[str, str]
    """What `mesh why` and the console's path test say about the call that starts there."""
    breaks: str = ""
    """The datacenters whose calls fail."""
    asks: str = "dc1"
    """Where the operator starts."""
    finds: str = "nothing else"
    """The alternative that applies, if the remedy has several."""
    warns: str = ""
    """Words of the warning that the operator sees, if calls get around the fault."""

    def name(self) -> str:
        return f"{self.inject.__name__}-{self.host}"


OK = "works"
ANY = ""
"""The server is dead, or old connections decide. Even so, `works` is wrong while the call fails."""
BOTH = "dc1 dc2"
DOWN = "remote-gateway-unreachable gateway-down"
SILENT = "remote-gateway-unreachable wrong-wan-address firewall gateway-down"
OUTSIDE = "unreachable-from-outside wrong-wan-address firewall"
BLOCKED = "gateway-lacks-route firewall old-routes"
SERVERS = "remote-servers-unreachable"
TOKEN = "gateway-token"
KEY = "gossip-key"
REFUSED = "gateway-refused"
HUNG = "gateway-silent"
AGENT = "gateway-agent-down"
FOREIGN = "certificate-of-unknown-authority"
NAMELESS = "certificate-lacks-name"
HIDDEN = "servers-not-exposed"

# fmt: off
COMMON = (
    Fault(kill_envoy, "dc2-g1", (DOWN, REFUSED), (DOWN, REFUSED), BOTH),
    Fault(wrong_wan_address, "dc2-g1", (SILENT, OUTSIDE), (SILENT, OK), "dc1", "dc2", "If the WAN address"),
    Fault(revoke_service_read, "dc2-g1", (TOKEN, TOKEN), (TOKEN, ANY), "dc1"),
    Fault(kill_agent, "dc2-s1", (SERVERS, ANY), (SERVERS, "no-answer"), finds="If the servers are down"),
    Fault(advance_clock, "dc2-s1", ("clock-skew",) * 2, ("clock-skew",) * 2, BOTH),
    Fault(fail_first_join, "dc2-s1", (KEY, KEY), (ANY, "403"), asks="dc2"),
)
OTHERS = (
    Fault(deny_intention, "dc1-s1", (OK, OK), ("denied", OK), "dc1"),
    Fault(kill_envoy, "dc2-c1", (OK, OK), ("unhealthy", "proxy-down"), BOTH),
    Fault(freeze_envoy, "dc2-c1", (OK, OK), ("proxy-silent",) * 2, BOTH, finds="If the proxy"),
    Fault(kill_agent, "dc2-c1", (OK, OK), ("unhealthy", ANY), "dc1"),
    Fault(kill_envoy, "dc1-g1", (REFUSED, SILENT), (REFUSED, SILENT), BOTH, "dc2", "If you cannot tell"),
    Fault(freeze_envoy, "dc2-g1", (SILENT, HUNG), (SILENT, HUNG), BOTH, finds="If you cannot tell"),
    Fault(freeze_envoy, "dc1-g1", (HUNG, SILENT), (HUNG, SILENT), BOTH, "dc2", "If the gateway is down"),
    Fault(kill_agent, "dc2-g1", (AGENT, AGENT), (AGENT, AGENT), "dc2"),
    Fault(wrong_wan_address, "dc1-g1", (OUTSIDE, SILENT), (OK, SILENT), "dc2", finds="If the WAN address"),
    Fault(close_firewall, "dc2-g1", (SILENT, OUTSIDE), (SILENT, OK), "dc1", finds="If a firewall"),
    Fault(close_firewall, "dc1-g1", (OUTSIDE, BLOCKED), (OK, BLOCKED), "dc2", "dc2", "If a firewall"),
    Fault(close_rpc_port, "dc2-s1", (SERVERS, "gateway-routes-nothing"), (ANY, ANY), finds="If they run"),
    Fault(hide_servers, "dc2-g1", (HIDDEN, HIDDEN), (HIDDEN, ANY)),
    Fault(hide_servers, "dc1-g1", (HIDDEN, HIDDEN), (HIDDEN, HIDDEN), asks="dc2"),
    Fault(revoke_service_read, "dc1-g1", (TOKEN, TOKEN), (ANY, TOKEN), "dc2", "dc2"),
    Fault(delete_token, "dc2-g1", (TOKEN, TOKEN), (OK, OK)),
    Fault(kill_agent, "dc1-s1", (ANY, SERVERS), ("no-answer", SERVERS), "", "dc2", "If the servers are down"),
    Fault(wrong_gossip_key, "dc2-s1", (KEY, KEY), (ANY, KEY)),
    Fault(expire_certificate, "dc2-s1", ("certificate-expired", "our-certificate-expired"), (ANY, ANY)),
    Fault(foreign_certificate, "dc2-s1", (FOREIGN, f"our-{FOREIGN}"), (ANY, ANY)),
    Fault(nameless_certificate, "dc2-s1", (NAMELESS, "no-return-route"), (ANY, OK), "", "dc2"),
    # These change the world for good.
    Fault(wrong_wan_address_of_two, "dc2-g1", (OK, OK), (OK, OK),
          finds="If the WAN address", warns="on dc2-g1 at 192.0.2.99:8443. "),
    Fault(lose_quorum, "dc2-s1", ("no-leader",) * 2, (ANY, ANY)),
    Fault(delete_replication_token, "dc2-s1", (ANY, "acl"), (OK, OK), asks="dc2"),
)
# fmt: on


def _findings(site: Site, host: Host, path: str) -> set[str]:
    """Returns the causes at the top of a report, each with its suspects, or `OK`.

    The matrix has to group them as one cause.
    """
    try:
        status, _, body = site.world.api(host, 30.0).request("GET", f"/v1/internal/{path}")
    except OSError:
        return {"no agent"}
    if status != 200:
        return {str(status), body.decode().partition("(")[2].partition(")")[0]}
    report = json.loads(body)
    faults = [
        row for row in report.get("Findings", ()) if row["Severity"] in ("critical", "unknown")
    ]
    is_only_a_service = faults and all(row["FoundBy"] == "site-report" for row in faults)
    if (
        report.get("Healthy")
        or is_only_a_service
        or OK in (report.get("State"), report.get("Verdict"))
    ):
        return {OK}
    if len(causes := report.get("Causes", ())) > 1:
        return {
            f"one of several causes: {cause['ID']} {cause['Problem']['Cause']}" for cause in causes
        }
    if causes and causes[0]["ID"].startswith("link/"):
        return {f"the network is blamed: {causes[0]['Problem']}"}
    rows = [report, *report.get("Datacenters", ()), *report.get("Links", ())]
    problems = [p for row in rows for p in (row, row.get("Problem")) if p]
    problems += (row for row in faults if row["FoundBy"] in ("call", "route", "return-route"))
    return {" ".join((p["Cause"], *p.get("Suspects", ()))) for p in problems if "Cause" in p}


def _check(
    site: Site, status: tuple[str, str], why: tuple[str, str], calls: dict[str, bool]
) -> None:
    """Asks for all reports on both sides, while real calls are made."""
    with ThreadPoolExecutor(12) as pool:
        real = {here: pool.submit(site.call_works, here) for here in OTHER}
        views = []
        for side, (here, there) in enumerate(OTHER.items()):
            server = site.world.servers(here)[0]
            source = site.services[here]
            target = site.services[there]
            why_path = f"mesh/why?source={source.name}&destination={target.name}&dc={here}"
            testing = f"federation/test?from=service:{source.name}&to=service:{target.name}"
            for host, path, wanted, call in (
                (server, "federation-status", status[side], ""),
                (server, "federation/matrix", status[side], ""),
                (source.host, why_path, why[side], here),
                (source.host, testing, why[side], here),
                (target.host, why_path, OK if status == why == (OK, OK) else ANY, here),
            ):
                views.append(
                    (host.name, path, wanted, call, pool.submit(_findings, site, host, path))
                )
    wrong = [
        f"the call from {dc} should work: {ok}"
        for dc, ok in calls.items()
        if real[dc].result() != ok
    ]
    for node, path, wanted, call, future in views:
        if wanted not in {ANY, *future.result()}:
            wrong.append(f"{path} on {node} says {future.result()}, and not {wanted}")
        if call and OK in future.result() and not real[call].result():
            wrong.append(f"{path} on {node} says that a failing call works")
    assert not wrong, "\n".join(wrong)


def all_works(site: Site) -> None:
    """Waits until real calls work in both directions, and every report says so."""

    @settles
    def calls_work() -> None:
        assert all(map(site.call_works, OTHER))

    settles(lambda: _check(site, (OK, OK), (OK, OK), dict.fromkeys(OTHER, True)))


def _check_warning(site: Site, datacenter: str, phrase: str) -> None:
    api = site.world.api(site.world.servers(datacenter)[0], 30.0)
    rows = findings_in(api.get("/v1/internal/federation-status"), "route", "health")
    found = "".join(row["Reason"] for row in rows if row["Severity"] in ("warning", "note"))
    assert phrase in found if phrase else not found, rows


def prove(site: Site, fault: Fault) -> None:
    """Injects the fault, waits for its diagnosis, and repairs it by the printed remedy."""
    fault.inject(site, site.world.host(fault.host))
    failing = dict.fromkeys(fault.breaks.split(), False)
    settles(lambda: _check(site, fault.status, fault.why, failing))
    if fault.warns:
        settles(lambda: _check_warning(site, fault.asks, fault.warns))
    command = (
        "mesh why web api" if fault.status == (OK, OK) and not fault.warns else "federation status"
    )
    Operator(site, fault.finds).follow(site.world.servers(fault.asks)[0], f"proconsul {command}")
    all_works(site)
    if fault.warns:
        settles(lambda: _check_warning(site, fault.asks, ""))
