"""The operations of DNS, of the commands, and of the Python client."""

import os
import time
from collections.abc import Callable
from functools import cache, partial

import dnslib

from bench import beside, start
from bench.dns import PORT
from bench.operations import http_api as changes
from bench.operations.operation import OPERATOR, Operation, Sample, Step
from bench.operations.state import Size
from proconsul.client import Client


def _lookup(name: str, kind: str = "A", *, tcp: bool = False, exists: bool = True) -> Step:
    def step(sample: Sample) -> bytes:
        question = dnslib.DNSRecord.question(name, kind)
        response = question.send(sample.server.running.host, PORT, tcp=tcp, timeout=10)
        if bool(dnslib.DNSRecord.parse(response).rr) != exists:
            raise SystemExit(f"{sample.server.program.name}: a wrong answer for {name}")
        return b""

    return step


def dns(_: Size) -> list[Operation]:
    return [
        Operation("A of a service", _lookup("s0.service.consul"), changes.change_check),
        Operation("SRV of a service", _lookup("s0.service.consul", "SRV"), changes.change_check),
        Operation("A of the big service", _lookup("big.service.consul"), changes.change_big),
        Operation("SRV of the big service, by TCP", _lookup("big.service.consul", "SRV", tcp=True),
                  changes.change_big, samples=5),
        Operation("A of a node", _lookup("n0.node.consul"), changes.change_node),
        Operation("PTR of a node", _lookup("0.0.1.10.in-addr.arpa", "PTR"), changes.change_node),
        Operation("A of no service", _lookup("none.service.consul", exists=False), changes.change_instance),
        Operation("A of a prepared query", _lookup("q0.query.consul"), changes.change_check),
        Operation("A of a prepared query for the big service", _lookup("big.query.consul"),
                  changes.change_big),
    ]  # fmt: skip


def _command(name: str, arguments: str = "", change: Step | None = None) -> Operation:
    def step(sample: Sample) -> bytes:
        server = sample.server
        flags = (f"-http-addr={server.running.host}:{beside.PORT}", f"-token={OPERATOR}")
        words = [*name.split(), *flags, *arguments.format(n=sample.number).split()]
        _, status, usage = os.wait4(start.launch(server.program, *words).pid, 0)
        if status:
            raise SystemExit(f"{server.program.name}: `{name} {arguments}` has failed")
        sample.caller_cpu_s = usage.ru_utime + usage.ru_stime
        return b""

    return Operation(
        f"`{name} {arguments}".replace("{n}", "").strip() + "`", step, change, samples=5
    )


def commands(_: Size) -> list[Operation]:
    return [
        _command("members"),
        _command("kv get", "app/0/k0", changes.change_key),
        _command("kv put", "app/0/k0 value{n}"),
        _command("kv export", "app/", changes.change_key),
        _command("catalog services", change=changes.change_instance),
        _command("catalog nodes", change=changes.change_node),
        _command("config read", "-kind service-defaults -name s0", changes.change_entry),
        _command("intention check", "s1 s0", changes.change_intention),
        _command("intention list", change=changes.change_intention),
        _command("acl token list", change=changes.change_token),
        _command("acl token create", "-policy-name p0"),
        _command("operator raft list-peers"),
    ]


@cache
def _client_of(host: str) -> Client:
    return Client(address=f"{host}:{beside.PORT}", token=OPERATOR)


def _call(title: str, call: Callable[[Client], object], change: Step | None = None) -> Operation:
    def step(sample: Sample) -> bytes:
        client = _client_of(sample.server.running.host)
        began_s = time.thread_time()
        call(client)
        sample.caller_cpu_s = time.thread_time() - began_s
        return b""

    return Operation(title, step, change, samples=5, in_consul=False)


def python(_: Size) -> list[Operation]:
    health = partial(_call, change=changes.change_big)
    return [
        _call("`kv.get`", lambda client: client.kv.get("app/0/k0"), changes.change_key),
        _call("`kv.put`", lambda client: client.kv.put("app/0/k0", str(time.time()))),
        health("`health.service`", lambda client: client.health.service("s0")),
        health("`health.service` of the big one", lambda client: client.health.service("big")),
    ]


INTERFACES = (dns, commands, python)
