"""`federation test-alerts`: tries the receivers of alerts."""

from proconsul.cli.command import (
    CLIENT_FLAGS,
    DATACENTER_FLAG,
    JSON_FLAG,
    command,
    connect,
    out_result,
)
from proconsul.client.models import AlertTestReport
from proconsul.config.goflags import Parsed
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable


@command(JSON_FLAG, *CLIENT_FLAGS, DATACENTER_FLAG)
def try_receivers(parsed: Parsed) -> int:
    """Has the leading server send a test message to each receiver in its setting alerts.urls, and
    call its alerts.heartbeat_url. The exit status is 1 unless all of them accept that. It needs
    operator = "write".

    $ proconsul federation test-alerts
    """
    with error_prefix("Error testing the alerts"):
        report = connect(parsed).federation.test_alerts()
    if not report.receivers:
        raise CommandError(printable(_without_receivers(report)))
    out_result(parsed, report.raw, _describe(report))
    return 0 if all(row.delivered for row in report.receivers) else 1


def _without_receivers(report: AlertTestReport) -> str:
    problem = f"The leader {report.node} of {report.datacenter} has no receivers"
    if report.datacenter != report.primary_datacenter:
        return (
            f"{problem}. The primary sends the alerts: add -datacenter {report.primary_datacenter}"
        )
    return f"{problem}: set alerts.urls on each server of {report.datacenter}, and reload them"


def _describe(report: AlertTestReport) -> str:
    lines = [f"The leader {report.node} of {report.datacenter} has tried its receivers:"]
    lines += (
        f"  {row.name}: {'delivered' if row.delivered else f'FAILED, {row.error}'}"
        for row in report.receivers
    )
    if report.datacenter != report.primary_datacenter:
        lines.append(f"{report.datacenter} sends alerts only once it is the primary.")
    return "\n".join(map(printable, lines))
