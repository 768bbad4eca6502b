"""The parts of the guides that CI has no time for, word for word."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from bare_machines import ROOT, SLOW_S, install, opt, packages, steps_of
from typed_machines import only_gateways, some_machines, until_seen

from proconsul.testing import peers

__all__ = ["opt", "packages"]

# Not marked `netns`: without the package registry it may be skipped in CI, too
pytestmark = [pytest.mark.peer, pytest.mark.timeout(800)]

MORE_SERVERS = re.compile(r" -server [st][23]=\S+|(?<=\b1) 2 3\b| s2 s3\b| t2:dc2 t3:dc2")
"""What the pages say of the second and third server of each datacenter."""


def test_the_readme_federates_two_machines(tmp_path: Path, packages: Path, opt: Path) -> None:
    peers.namespaces()
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    here, there = readme.split("```sh\n")[1].partition("```")[0].split("\n\n")
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        install(machines, packages, opt)
        first, second = machines
        for machine in machines:
            machine.types("hostname Same-Name.example.com")
        (line,) = re.findall(r"proconsul1_\S+", first.types(here, SLOW_S))
        second.types(f"{there.strip()} <<< {line}", SLOW_S)
        until_seen(first, "proconsul federation status && echo whole", r"dc2.*whole$")


def test_a_second_datacenter_joins_with_copied_files(
    tmp_path: Path, packages: Path, opt: Path
) -> None:
    """Of the three servers in each datacenter only the first is started."""
    peers.namespaces()
    steps = {name: MORE_SERVERS.sub("", text) for name, text in steps_of("own-ca.md").items()}
    with some_machines(tmp_path, (1, 5, 6, 9), only_gateways((1, 5), (6, 9))) as machines:
        s1, gw1, t1, gw2 = machines
        install(machines, packages, opt)
        for machine in machines:
            machine.types(steps["user"])
        for step in (
            "setup",
            "start",
            "tokens",
            "files",
            "more_tokens",
            "settings",
            "gateways",
            "copy",
        ):
            s1.types(steps[step], SLOW_S)
        gw1.types(steps["gateway"])
        s1.types(steps["second"])
        t1.types(steps["start"])
        until_seen(s1, "proconsul members -wan", r"\bt1\.dc2 .*alive")
        gw2.types(steps["gateway"])
        t1.types(f"export CONSUL_HTTP_TOKEN={s1.types('echo $CONSUL_HTTP_TOKEN')}")
        both_alive = r"s1\.dc1 .*alive.*t1\.dc2 .*alive.*\bgw2\b"
        for machine in (s1, t1):
            until_seen(machine, steps["status"], both_alive)
            until_seen(machine, "proconsul federation status && echo whole", "whole")
