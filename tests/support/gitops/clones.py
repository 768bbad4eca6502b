"""Real clones of git, whose directory `policy` an operator applies."""

import json
import os
import subprocess
from itertools import count
from pathlib import Path

from tests.support.gitops.desk import Desk

REMOTE = "https://git.example/acme/infra"
_SECONDS = count(1_700_000_000, 60)


class Clone:
    """A clone whose directory `policy` has one file for each destination. Its commits have rising times."""

    def __init__(self, desk: Desk, top: Path) -> None:
        self.desk = desk
        self.top = top
        self.root = top / "policy"

    def git(self, *words: str) -> str:
        date = f"{next(_SECONDS)} +0000"
        identity = ("-c", "user.name=Ada", "-c", "user.email=ada@example.com")
        environment = os.environ | {"GIT_COMMITTER_DATE": date, "GIT_AUTHOR_DATE": date}
        command = ["git", "-C", str(self.top), *identity, *words]
        return subprocess.check_output(command, env=environment, text=True).strip()

    def clone(self, name: str, *flags: str) -> Clone:
        self.git("clone", "-q", *flags, self.top.as_uri(), f"../{name}")
        other = Clone(self.desk, self.top.with_name(name))
        other.git("remote", "set-url", "origin", REMOTE)
        return other

    def allow(self, destination: str, *sources: str) -> Clone:
        """Without sources, it deletes the file."""
        path = self.root / f"{destination}.json"
        rows = [{"Name": name, "Action": "allow"} for name in sources]
        self.root.mkdir(parents=True, exist_ok=True)
        path.write_text(
            json.dumps({"Kind": "service-intentions", "Name": destination, "Sources": rows})
        )
        if not sources:
            path.unlink()
        return self

    def commit(self) -> Clone:
        self.git("add", "-A")
        self.git("commit", "-qm", "Change the policy")
        return self

    def pull(self, other: Clone) -> Clone:
        self.git("pull", "-q", "--no-rebase", "--no-edit", str(other.top))
        return self

    async def apply(self, flags: str = "") -> None:
        self.desk.root = self.root
        await self.desk.run(f"apply -prune {flags}")

    async def refused(
        self, flags: str = "-prune", cause: str = "lacks that change (pull it"
    ) -> str:
        self.desk.root = self.root
        output = await self.desk.refused(f"apply {flags}")
        assert cause in output
        assert "Update this checkout" in output
        return output

    def allowed(self) -> dict[str, set[str]]:
        entries = self.desk.primary.state().values()
        return {entry["Name"]: {row["Name"] for row in entry["Sources"]} for entry in entries}


async def founded(desk: Desk) -> Clone:
    """Returns Ada's clone, which has applied its only commit. Nobody commits `.directory`."""
    ada = Clone(desk, desk.root.with_name("ada")).allow("db", "vendor", "web").allow("api", "web")
    (ada.top / ".gitignore").write_text(".directory\n")
    ada.git("init", "-q")
    ada.git("remote", "add", "origin", REMOTE)
    await ada.commit().apply()
    return ada
