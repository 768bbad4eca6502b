"""Runs the last stage of the Containerfile and its entry point without a container engine."""

import json
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.bare_machines import IN_ROOT, ROOT, add_layer, run
from tests.support import peers

_STAGE = (ROOT / "Containerfile").read_text().replace("\\\n", "").rpartition("\nFROM ")[2]
INSTRUCTIONS = re.findall(r"(?m)^([A-Z]+) (?:--mount=\S+)?(.*)", _STAGE)


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory, packages: Path) -> str:
    """The layers of the image. The Debian root has its dependencies, so that apt needs no sources."""
    lines = ["rm /etc/apt/sources.list"]
    for name, text in INSTRUCTIONS:
        assert name in {"RUN", "COPY", "VOLUME", "EXPOSE", "ENTRYPOINT", "CMD"}
        lines += {"RUN": [f"{text} || exit"], "COPY": [f"cp /mnt/{text}"]}.get(name, [])
    state = tmp_path_factory.mktemp("image")
    root = peers.image_root()
    add_layer(state, "\n".join(lines), f"{packages}/dist:/dist:ro", f"{ROOT}:/mnt:ro", root=root)
    return f"{state}/upper:{root}"


def process(environment: Mapping[str, str], user: str = "") -> list[str]:
    """Returns the arguments that give a command its environment and user."""
    switch = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"] if user else []
    return [*switch, "env", *(f"{name}={value}" for name, value in environment.items())]


def container(
    image: str,
    state: Path,
    command: Sequence[str] = (),
    volumes: Iterable[str] = (),
    user: str = "",
    **environment: str,
) -> str:
    """Returns the command line that does what `docker run` would."""
    entry_point, default = (json.loads(dict(INSTRUCTIONS)[name]) for name in ("ENTRYPOINT", "CMD"))
    inner = [*process(environment, user), *entry_point, *(command or default)]
    return shlex.join([str(IN_ROOT), str(state), image, *volumes, "--", *inner])


def compose_services() -> dict[str, Any]:
    """Returns the services of compose.yaml, validated and normalised by Docker Compose."""
    text = run(peers.docker_compose(), "-f", ROOT / "compose.yaml", "config", "--format=json")
    return dict(json.loads(text.replace("$$", "$"))["services"])
