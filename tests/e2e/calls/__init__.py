"""The generated test of what events cost calls. docs/reference/proxied-traffic.md has its main results.

It measures proconsul and Consul 1.16.4 with the same Envoy, and holds each event against four promises:

1. Planned work loses no request, given a second instance or gateway where one is stopped. A long-lived
   connection ends only when a process on its path stops, or when it is forbidden.
2. A change cuts only what it forbids.
3. After an accident, new calls work within 15 s of the failure, or of the check's verdict.
4. No default is worse than Consul's on a slow and lossy link, with slow requests, or on a starved machine. A
   request that may have reached an application is never repeated unasked.

Run it as root. The results, with every failed call, are appended to build/calls.jsonl.

    .venv/bin/pytest -p no:randomly tests/e2e/test_events_under_calls_in_full.py
    make bench NAME=events-on-consul CONSUL=/usr/bin/consul
    .venv/bin/python -m tests.e2e.calls.page

Each service has two instances, and both datacenters have two gateways. Proxies use client agents, TLS is on,
ACLs deny by default, and all timeouts have their defaults. Every protocol sends a request about every 2 s on
every path. Of five, three take 4 s and one asks for an error. The near link has no delay. The far one has a
round trip of 800 ms and 2% loss in each direction, and the tunnel 600 ms and 2%. Callers never retry.

    lost          a request or a new connection failed, or was delayed by over 10 s (near) or 20 s (far)
    cut           a long-lived connection ended, or no longer responded at the end
    repeated      a request is in the ledgers twice
    misdirected   a request reached another service, or started over 10 s after a denial or a maintenance

An accident is watched for 25 s, and a frozen proxy for 22 s longer. The time counts from the check's verdict
if an application fails, and from the repair for the WAN's outage. An open connection then continues only
with TCP's next retransmission, whose pause doubles each time, so the lossy links allow for five of them.
A stop follows `services drain`. Consul gets maintenance mode and the same wait instead. It has no relays,
and denies a peer's calls to a gRPC service, so these calls count only for our verdict.

The test leaves out:

- A denial of one caller while `*` allows the others, which closes all connections to that service once.
- Two events at the same time, high rates of calls, and Envoys with several workers.
- Upgrades, mixed federations, elections, `intention disconnect` and systemd, which other tests have.
- The failure of a caller's own sidecar, of the only ingress gateway, or of a spoke's or peer's only gateway.
- Calls from a peer to an external service, calls that a transparent proxy redirects, and calls with a JWT.
- More than one new value for a field, most keys of a proxy's `Config`, and `config_changes.LEFT_OUT`.
- Calls to the affected service for settings that no call could survive, such as `ExternalSNI`.

plan          the dimensions, and which event runs in which world
deployment    the datacenters, services and proxies
application   the called program, which keeps a ledger
traffic       numbered requests on every path, by the `clients` of every protocol
events        what happens meanwhile, with `outages` and `config_changes`
trial         one event under traffic
verdict       the counters and the promises
page          the report, and the table of the documentation
"""
