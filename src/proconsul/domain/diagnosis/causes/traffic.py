"""Measured traffic.

These say that measured calls fail, or why `mesh top` and the console lack the figures of a proxy.
"""

from proconsul.domain.diagnosis.findings import Cause, Component, Severity
from proconsul.domain.federation.remedies import investigate, provided

_SCRAPE = "set envoy_prometheus_bind_addr, and let Prometheus scrape that port"

CALLS_FAIL = Cause(
    "measured-errors",
    Component.SERVICES,
    Severity.CRITICAL,
    "The caller's proxies count failed calls.",
    investigate(
        "read the logs of {service} and of its proxy. `proconsul mesh top -service {service}` shows"
        " whether its own calls fail"
    ),
)
NO_ENVOY = Cause(
    "traffic-no-envoy",
    Component.PROXY,
    Severity.UNKNOWN,
    "No Envoy is connected to the agent for this proxy.",
    investigate(
        "start the Envoy, or run `proconsul status` on its machine. The built-in proxy has no figures"
    ),
)
NO_LISTENER = Cause(
    "traffic-no-listener",
    Component.PROXY,
    Severity.UNKNOWN,
    "The Envoy's bootstrap does not offer the statistics to its agent.",
    investigate(
        "restart the Envoy with this version of proconsul, with a fixed -admin-bind, and without"
        " envoy_bootstrap_json_tpl"
    ),
)
UNREADABLE = Cause(
    "traffic-unreadable",
    Component.PROXY,
    Severity.UNKNOWN,
    "The agent cannot read the Envoy's statistics.",
    investigate("the agent's log has the error")
    + provided("Envoy has another network namespace than its agent", investigate(_SCRAPE)),
)
TOO_LARGE = Cause(
    "traffic-too-large",
    Component.PROXY,
    Severity.UNKNOWN,
    "The statistics exceed the limit for one proxy, one machine or one datacenter.",
    investigate(_SCRAPE),
)
NO_AGENT = Cause(
    "traffic-no-agent",
    Component.AGENT,
    Severity.UNKNOWN,
    "The proxy's node has no agent of proconsul, as with consul-dataplane.",
    investigate(_SCRAPE),
)
NO_REPORT = Cause(
    "traffic-no-report",
    Component.AGENT,
    Severity.UNKNOWN,
    "The proxy's agent has not reported in time.",
    investigate(
        "run `proconsul status` on that machine. The agent must have this version, and a token with"
        " node:write"
    ),
)
JUST_CONNECTED = Cause(
    "traffic-first-sample",
    Component.PROXY,
    Severity.UNKNOWN,
    "The proxy has been read only once, and a rate needs two samples.",
    investigate("look again in a few seconds"),
)
