"""Prints the findings of one site, for `status SITE` and `federation status SITE`."""

from collections.abc import Iterator

from proconsul.cli.command import out_result
from proconsul.cli.reports import decode_report, only_argument, what_to_do
from proconsul.client import ApiError, Client
from proconsul.compat.releases import BASELINE_VERSION, OUTDATED
from proconsul.config.goflags import Parsed
from proconsul.domain.diagnosis.site_report import FindingsReport, SiteFindings
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable


def show_site(parsed: Parsed, client: Client, name: str = "") -> int:
    """Prints the findings of a site, by default that of the argument. Returns 1 if one is a fault."""
    name = name or only_argument(parsed, "site")
    with error_prefix("Error querying the site"):
        try:
            document = client.federation.findings(site=name).raw
        except ApiError as error:
            if error.status == 404:
                raise CommandError(
                    f"The agent runs Consul or {OUTDATED.label}: restart it, or upgrade it to"
                    f" {BASELINE_VERSION} first"
                ) from None
            raise
        (site,) = decode_report(document, FindingsReport).sites
    out_result(parsed, document, "\n".join(_lines(site)))
    return int(bool(site.severity and site.severity.is_fault))


def _lines(site: SiteFindings) -> Iterator[str]:
    if not site.findings:
        yield f"{site.name} reports no fault of its servers, machines or services."
        return
    yield f"{site.name}:"
    for row in site.findings:
        if row.follows_from:
            yield printable(f"  it also causes ({row.cause}): {row.reason}")
        else:
            yield printable(f"  {row.severity} ({row.cause}): {row.reason}")
            yield what_to_do(row.remedy)
