"""All events. Those that are not generated from processes or from config entries are defined here."""

import base64
import json
import secrets
import signal
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial

from proconsul.dev.waiting import Missing
from proconsul.pki import certs
from proconsul.testing.worlds import WanLink
from tests.e2e.calls import outages
from tests.e2e.calls.clients import URL_PREFIX
from tests.e2e.calls.config_changes import CHANGES, HTTP, MODES, PREPARATIONS, Change
from tests.e2e.calls.deployment import CalledServices, Proxy, wait
from tests.e2e.calls.entries import CALLERS, PEER, Fields, sources
from tests.e2e.calls.plan import ALL_SERVICES, REQUESTS, SERVICES, TWINS
from tests.e2e.calls.trial import WATCH_S, Event, Trial
from tests.e2e.calls.verdict import CHANGE_S, Stop

QUIET_S = 60
OUTAGE_S = 12


def _nothing(trial: Trial) -> None:
    admin = trial.deployment.callers["two gateways"].admin

    def handshakes(service: str) -> int:
        return sum(admin.stats(rf"^cluster\.{service}\..*\.ssl\.handshake$").values())

    with trial.calls():
        trial.linger()  # the pools grow to their size
        before = {service: handshakes(service) for service in SERVICES}
        time.sleep(QUIET_S)
        trial.figures["handshakes"] = {name: handshakes(name) - before[name] for name in SERVICES}


def _maintenance(trial: Trial) -> None:
    instance = trial.deployment.instances[0]
    trial.cleanup.callback(outages.set_maintenance, trial.deployment, instance, on=False)
    with trial.calls():
        outages.set_maintenance(trial.deployment, instance, on=True)
        trial.facts.withdrawn[instance.name] = trial.step("in maintenance")
        time.sleep(WATCH_S)


def _scale_out(trial: Trial) -> None:
    deployment = trial.deployment
    old = deployment.instances[0]
    deployment.remove_instance(old)
    trial.linger()
    with trial.calls() as traffic:
        new = deployment.start_instance(old.host)
        deployment.instances.append(new)
        deployment.settle()
        trial.step("healthy")

        def is_called() -> None:
            reached = {
                (call.path, call.protocol) for call in traffic.calls if call.instance == new.name
            }
            if missing := [
                flow for flow in deployment.ports.keys() - reached if flow[1] in REQUESTS
            ]:
                raise Missing(str(sorted(missing)))

        # Behind a gateway, each new connection reaches the instance only by chance.
        trial.expect(is_called, "the new instance gets calls", 90)


def _deploy(trial: Trial) -> None:
    deployment = trial.deployment
    old = outages.application(deployment)
    with trial.calls():
        deployment.instances.append(deployment.start_instance(old.instance.host))
        deployment.settle()
        outages.drain(trial, old)
        trial.facts.stops.append(old.stop(trial.step("remove")))
        deployment.remove_instance(old.instance)
        trial.linger()


def _restart_only_agent(trial: Trial) -> None:
    only, other = trial.deployment.instances
    outages.set_maintenance(trial.deployment, other, on=True)
    trial.cleanup.callback(outages.set_maintenance, trial.deployment, other, on=False)
    trial.linger()
    with trial.calls():
        outages.restart(trial, outages.Target(agents=[only.host]))
        time.sleep(CHANGE_S)


def _failing_url(trial: Trial) -> None:
    def ejections() -> Counter[str]:
        return Counter(
            {
                f"{proxy.envoy.name}: {name}": count
                for proxy in trial.deployment.proxies()
                for name, count in proxy.admin.stats("ejections_enforced_total").items()
            }
        )

    with trial.calls() as traffic:
        before = ejections()
        traffic.burst("failing", 24)
        trial.linger()
        if ejected := ejections() - before:
            trial.problems.append(
                f"healthy instances stay in use: these ejected some: {dict(ejected)}"
            )


def _starve(trial: Trial) -> None:
    envoys = [proxy.envoy for proxy in trial.deployment.proxies()]
    callers = [proxy.envoy for proxy in trial.deployment.callers.values()]
    with trial.calls():
        for number, seconds in [(signal.SIGSTOP, 1.5), (signal.SIGCONT, 1.5)] * 4:
            for envoy in envoys:
                if envoy not in callers:
                    envoy.signal(number)
            time.sleep(seconds)


def _write_intentions(
    deployment: CalledServices, services: Sequence[str], rows: list[Fields]
) -> None:
    for service in services:
        deployment.write("service-intentions", service, {"Sources": rows})


def _widen_intention(trial: Trial) -> None:
    rules = [{"Action": "allow", "HTTP": {"PathPrefix": path}} for path in (URL_PREFIX, "/more")]
    _write_intentions(trial.deployment, HTTP, sources(Permissions=rules[:1]))
    trial.linger()
    with trial.calls(slow_s=10):
        _write_intentions(trial.deployment, HTTP, sources(Permissions=rules))
        trial.linger()


def _name_another(trial: Trial) -> None:
    """Denying it instead would close all connections once, since `*` may have admitted it on any of them."""
    everybody = [{"Name": "*", "Action": "allow"}, {"Name": "*", "Peer": PEER, "Action": "allow"}]
    _write_intentions(trial.deployment, ALL_SERVICES, everybody)
    trial.linger()
    with trial.calls():
        named = {"Name": "newcomer", "Action": "allow"}
        rows = [*everybody, named, named | {"Peer": PEER}]
        _write_intentions(trial.deployment, ALL_SERVICES, rows)
        trial.linger()
    # Removing the wildcard closes the connections that it has admitted, which must not hit the next event.
    trial.deployment.restore_entries()
    trial.linger()


def _revoke(paths: Sequence[str], trial: Trial) -> None:
    revoked = [CALLERS[path] for path in paths]
    rows = [row | {"Action": "deny" if row in revoked else "allow"} for row in sources()]
    with trial.calls():
        _write_intentions(trial.deployment, ALL_SERVICES, rows)
        trial.facts.forbidden = dict.fromkeys(paths, trial.step("denied"))
        time.sleep(CHANGE_S + 3)
    trial.deployment.restore_entries()
    trial.linger()


def _add_failover(trial: Trial) -> None:
    with trial.calls():
        for name in ALL_SERVICES:
            # An exported service of TCP may fail over only to its own subsets.
            target = {"Service": TWINS[name]} if name in TWINS else {"ServiceSubset": "all"}
            fields = {"Subsets": {"all": {}}, "Failover": {"*": {"Targets": [target]}}}
            trial.deployment.write("service-resolver", name, fields)
        trial.deployment.wait_for_replication()
        trial.linger()
        trial.step("remove")
        trial.deployment.restore_entries()
        trial.linger()


def _apply(trial: Trial, kind: str, change: Change) -> None:
    deployment = trial.deployment
    now = trial.step(change.title)
    if change.redirects:
        trial.facts.redirected = min(now, trial.facts.redirected)
    text = json.dumps(change.fields).replace("$TLS", str(deployment.world.directory / "tls"))
    for name in change.names:
        fields = text.replace("$NAME", name).replace("$TWIN", TWINS.get(name, ""))
        deployment.write(kind, name, json.loads(fields))
    deployment.wait_for_replication()
    time.sleep(1)


def _change_fields(changes: dict[str, list[Change]], trial: Trial) -> None:
    deployment = trial.deployment
    for kind in changes:
        for entry in PREPARATIONS.get(kind, ()):
            deployment.write(*entry)
    deployment.wait_for_replication()
    with trial.calls():
        for kind, steps in changes.items():
            for change in steps:
                if deployment.ours or not change.ours_only:
                    _apply(trial, kind, change)
        trial.step("restore")
        deployment.restore_entries()
        trial.linger()


def _rotate_gossip_key(trial: Trial) -> None:
    api = trial.deployment.api
    path = "/v1/operator/keyring"

    def send(method: str, key: str) -> None:
        status, _, body = api.request(method, path, json.dumps({"Key": key}).encode())
        if status != 200:
            raise Missing(body.decode())

    old = trial.deployment.world.pki.gossip_key
    new = base64.b64encode(secrets.token_bytes(32)).decode()
    with trial.calls():
        for method, key in (("POST", new), ("PUT", new), ("DELETE", old)):
            wait(partial(send, method, key), f"{method} {path}")
        trial.linger()


def _rotate_ca(trial: Trial) -> None:
    deployment = trial.deployment

    def serials(proxy: Proxy) -> set[str]:
        rows = proxy.admin.api.get("/certs")["certificates"]
        return {leaf["serial_number"] for row in rows for leaf in row.get("cert_chain", ())}

    def are_renewed() -> None:
        for proxy, old in before:
            if serials(proxy) <= old:
                raise Missing(proxy.envoy.name)

    proxies = [proxy for path, proxy in deployment.callers.items() if path != "peered"]
    proxies += [proxy for instance in deployment.instances for proxy in instance.sidecars]
    before = [(proxy, serials(proxy)) for proxy in proxies]
    primary = deployment.world.spec.primary.name
    config = deployment.api.get("/v1/connect/ca/configuration", dc=primary)
    config["Config"] |= {"PrivateKey": certs.create_ca().key.decode(), "RootCert": ""}
    with trial.calls():
        deployment.api.put("/v1/connect/ca/configuration", config, dc=primary)
        trial.expect(are_renewed, "proxies get new certificates", 120)
        trial.linger()


def _turn_critical(trial: Trial) -> None:
    instance = trial.deployment.instances[0]
    trial.cleanup.callback(instance.application.signal, signal.SIGUSR2)
    with trial.calls():
        trial.facts.stops.append(Stop(trial.facts.began, instance=instance.name))
        instance.application.signal(signal.SIGUSR1)
        trial.facts.accident = outages.wait_for_verdict(trial, instance)
        time.sleep(WATCH_S)


def _wan_outage(trial: Trial) -> None:
    """No call can cross until the repair, so the time counts from then. No connection may end."""
    link = trial.deployment.layout.link
    with trial.calls() as traffic:
        trial.deployment.network.cut_wan(on=True)
        time.sleep(OUTAGE_S)
        trial.deployment.network.cut_wan(on=False)
        trial.facts.accident = trial.step("repaired")
        traffic.backoff_until = trial.facts.accident + link.backoff_s(OUTAGE_S)
        time.sleep(WATCH_S)


def _small_mtu(trial: Trial) -> None:
    """A firewall's rule would not do, because it sees packets before the kernel has segmented them."""
    network = trial.deployment.network
    loss = trial.deployment.layout.link.loss
    with trial.calls():
        network.shape_wan(WanLink(loss=loss, packet_bytes_max=1400))
        trial.cleanup.callback(network.shape_wan, WanLink(loss=loss))
        time.sleep(WATCH_S)


_ALL = [
    Event("nothing", "Nothing happens for a minute", _nothing),
    Event("maintenance", "An instance enters maintenance", _maintenance),
    Event("scale_out", "A second instance is added", _scale_out),
    Event("new_version", "A new version starts, and the old one is drained and removed", _deploy),
    Event("only_agent", "The agent of the only instance restarts", _restart_only_agent),
    Event("failing_url", "Each caller sends 24 requests for a URL that returns 500", _failing_url),
    Event("starved", "Gateways and called sidecars get no processor for 1.5 s of every 3", _starve),
    Event(
        "widen_intention",
        "An intention allows another path during requests of 10 s",
        _widen_intention,
    ),
    Event("name_another", "All callers are allowed, and then another one is named", _name_another),
    Event(
        "revoke_web",
        "One caller is denied",
        partial(_revoke, ("local", "two gateways", "terminating")),
    ),
    Event(
        "revoke_others",
        "The other callers are denied, including the peer's",
        partial(_revoke, ("ingress", "one gateway", "peered", "relayed")),
    ),
    Event("add_failover", "A failover target is added and removed", _add_failover),
    *(
        Event(
            f"fields_{kind.replace('-', '_')}",
            f"The fields of `{kind}` change",
            partial(_change_fields, {kind: changes}),
            ours_only=all(change.ours_only for change in changes),
        )
        for kind, changes in CHANGES.items()
    ),
    Event(
        "transparent",
        "Running sidecars become transparent, and direct again",
        partial(_change_fields, MODES),
    ),
    Event("rotate_gossip_key", "The gossip key is rotated", _rotate_gossip_key),
    Event("rotate_ca", "The root of the mesh's CA is rotated", _rotate_ca),
    *outages.outages(),
    Event("critical", "An instance fails its requests and its check", _turn_critical),
    Event("wan_outage", f"The WAN is down for {OUTAGE_S} s", _wan_outage),
    Event("small_mtu", "A link drops packets over 1,400 bytes", _small_mtu),
]
EVENTS = {event.name: event for event in _ALL}
