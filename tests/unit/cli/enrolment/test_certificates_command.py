"""The selection and the exit status of `certificates`."""

from datetime import UTC, datetime, timedelta

import pytest

from proconsul.cli.main import main
from proconsul.diagnostics.inventory.certificates import CertificatesReport, Expiring
from proconsul.domain.golang.json import to_json
from tests.unit.cli.cli_support import fake_agent


@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        ("", 1),
        ("-within 48h", 1),
        ("-within 1h", 0),
        ("-kind token", 0),
        ("-kind x", 2),
        ("-within x", 2),
    ],
)
def test_only_listed_certificates_set_the_exit_status(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], arguments: str, status: int
) -> None:
    now = datetime.now(UTC)
    rows = [
        Expiring(kind, kind, "\x1b[2J", "", "", now, now + timedelta(days=1), status="ends-soon")
        for kind in ("server", "token")
    ]
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/internal/certificates"] = (
            200,
            to_json(CertificatesReport(rows, [], [])),
        )
        assert main(["certificates", *arguments.split()]) == status
    assert "\x1b" not in capsys.readouterr().out
