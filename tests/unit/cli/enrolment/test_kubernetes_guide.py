"""The guide has the binding rule that `federation invite` prints, and `tests/kubernetes` runs."""

from pathlib import Path
from textwrap import dedent

from proconsul.cli.enrolment.kubernetes import optional_steps

GUIDE = Path(__file__).parents[4] / "docs/how-to/kubernetes.md"


def test_the_guide_has_the_printed_binding_rule() -> None:
    printed = optional_steps("dc3", "consul")
    command = dedent(printed[printed.index("    proconsul acl binding-rule") :])
    assert command in GUIDE.read_text(encoding="utf-8")
