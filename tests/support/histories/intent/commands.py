"""Takes the steps of `Model` with the real command line. Each returns the result of its main command."""

import json
import re
import shlex
import shutil
from collections import defaultdict
from pathlib import Path
from typing import Any

from proconsul.domain.federation.removed_people import unsettled_removals
from tests.support.histories.intent.calls import CALLS, SERVICES
from tests.support.histories.intent.model import DIRECTORIES, Model, content_of
from tests.support.histories.intent.policy import MESH, SHARES, Content
from tests.support.histories.operator import UNCONFIRMED
from tests.support.histories.steps import Steps
from tests.support.simulation.commands import Result
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

DONE = Result(0, "")
"""The result of a step that runs no command, or asserts that its commands succeed."""
SETUP_TRIES = 8
CUTOFF_S = 3
"""How long a cutoff takes to reach the proxies of all present sites."""
KINDS = ("service-intentions", "shared-keys", MESH)


def kind_of(entry: str) -> str:
    return "shared-keys" if entry in SHARES else MESH if entry == MESH else "service-intentions"


def document_of(entry: str, content: Content) -> dict[str, Any]:
    """Returns an entry of the model as the JSON of a file."""
    head = {"Kind": kind_of(entry), "Name": entry}
    if entry == MESH:
        return {"Kind": MESH, "TransparentProxy": {"MeshDestinationsOnly": True}}
    if entry in SHARES:
        sites = content["to"].split(",")
        return head | {
            "Prefix": content["prefix"],
            "Datacenters": [site for site in sites if site != "branches"],
            "AllBranches": "branches" in sites,
            "OverwriteLocalKeys": "overwrite" in content,
        }
    sources = []
    for source, action in content.items():
        place, _, name = (
            source.replace("branches:", "@branches/").removeprefix("dc:").rpartition("/")
        )
        sources.append({"Name": name, "Action": action} | ({"Datacenter": place} if place else {}))
    return head | {"Sources": sources}


class Commands:
    def __init__(self, federation: Federation, steps: Steps, model: Model) -> None:
        """Adds the services and the tokens. `model` must take each step before this object does."""
        self._federation = federation
        self._steps = steps
        self._model = model
        self._snapshots: dict[str, list[Path]] = defaultdict(list)
        self._absent: set[str] = set()
        self.tokens: dict[str, Any] = {}
        """Every token that was ever created, by its name in the model."""
        self.personal_tokens: dict[str, Any] = {}
        self.certificates: list[str] = []
        """The chains (PEM) of `People.certificates`, in the same order."""
        self.services = {
            (site, name): self._add_service(site, name) for name in SERVICES for site in model.sites
        }
        federation.server().put("/v1/acl/policy", {"Name": "nothing"})
        for directory in DIRECTORIES:
            self._folder(directory).mkdir(parents=True)
            assert self.create_token(federation.primary, directory)

    def _add_service(self, site: str, name: str) -> AddedService:
        called = [pair[1] for pair in CALLS if pair[0] == name]
        upstreams = [f"{service}.{target}" for service in called for target in self._model.sites]
        options = "" if site in self._federation.branches else "-separate"
        return AddedService(self._federation.of(site)[-1], name, upstreams, options)

    def _machine(self, site: str) -> Machine:
        """Returns the machine on which the operator works, which is a client if the site has one."""
        return self._federation.of(site)[0 if self._model.sites[site].is_revoked else -1]

    def _run(self, at: str, *words: str, token: str | None = None) -> Result:
        return self._machine(at).try_run(shlex.join(words), token=token)

    # -- steps by hand

    def allow(self, at: str, source: str, destination: str) -> Result:
        return self._run(at, "intention", "create", "-replace", source, destination)

    def deny(self, at: str, source: str, destination: str) -> Result:
        return self._run(at, "intention", "create", "-replace", "-deny", source, destination)

    def delete(self, at: str, source: str, destination: str) -> Result:
        return self._run(at, "intention", "delete", source, destination)

    def delete_by_http(self, at: str, source: str, destination: str) -> Result:
        path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
        response = self._machine(at).http("DELETE", path)
        return DONE if response else Result(1, str(response))

    def disconnect(self, at: str, source: str, destination: str) -> Result:
        return self._run(at, "intention", "disconnect", source, destination)

    def write(self, at: str, entry: str, *fields: str) -> Result:
        if not fields:
            return self._run(at, "config", "delete", "-kind", kind_of(entry), "-name", entry)
        path = self._federation.directory / "by-hand.json"
        path.write_text(json.dumps(document_of(entry, content_of(fields))))
        return self._run(at, "config", "write", str(path))

    def put(self, at: str, key: str, value: str = "") -> Result:
        return self._run(at, "kv", *(("put", key, value) if value else ("delete", key)))

    # -- directories

    def _folder(self, directory: str) -> Path:
        """Both directories have the same name."""
        return self._federation.directory / directory / "policy"

    def edit(self, directory: str, entry: str, *fields: str) -> Result:
        folder = self._folder(directory)
        path = folder / f"{entry.replace('*', 'all')}.json"
        for existing in folder.rglob("[!.]*.json"):
            if json.loads(existing.read_text()).get("Name", MESH) == entry:
                path = existing
        path.unlink(missing_ok=True)
        if fields:
            path.write_text(json.dumps(document_of(entry, content_of(fields))))
        return DONE

    def _config(self, at: str, directory: str, *words: str, checkout: str = "") -> Result:
        secret = self.tokens[self._model.directories[directory].token]["SecretID"]
        token = self._federation.secret_in(at, secret)
        return self._run(
            at, "config", *words, str(self._folder(checkout or directory)), token=token
        )

    def export(self, at: str, directory: str, *flags: str) -> Result:
        return self._config(at, directory, "export", "-complete", *flags)

    def diff(self, at: str, directory: str, *flags: str) -> Result:
        return self._config(at, directory, "diff", *flags)

    def apply(self, at: str, directory: str, *flags: str) -> Result:
        return self._config(at, directory, "apply", *flags)

    def clone(self, directory: str) -> Result:
        copy = self._folder(f"{directory}-clone")
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self._folder(directory), copy)
        return DONE

    def apply_clone(self, at: str, directory: str, *flags: str) -> Result:
        checkout = f"{directory}-clone"
        unrelated = {"Kind": "service-defaults", "Name": "unrelated"}
        (self._folder(checkout) / "unrelated.json").write_text(json.dumps(unrelated))
        return self._config(at, directory, "apply", *flags, checkout=checkout)

    def _token(self, at: str, directory: str, *words: str) -> Result:
        accessor = self.tokens[self._model.directories[directory].token]["AccessorID"]
        return self._run(at, "acl", "token", *words, "-id", accessor)

    def describe_token(self, at: str, directory: str) -> Result:
        return self._token(at, directory, "update", "-description", f"step {self._model.step}")

    def strip_token(self, at: str, directory: str) -> Result:
        return self._token(at, directory, "update", "-policy-name", "nothing")

    def delete_token(self, at: str, directory: str) -> Result:
        return self._token(at, directory, "delete")

    def create_token(self, at: str, directory: str) -> Result:
        command = "acl token create -policy-name global-management -format json"
        if result := self._run(at, *command.split()):
            self.tokens[self._model.directories[directory].token] = json.loads(result.stdout)
        return result

    # -- people

    def add_person(self, at: str, person: str) -> Result:
        if result := self._run(at, "people", "add", "-role", "dial", "-format", "json", person):
            self.personal_tokens[self._model.people.newest(person)] = json.loads(result.stdout)
        return result

    def dial(self, at: str, person: str) -> Result:
        secret = self.personal_tokens[self._model.people.newest(person)]["SecretID"]
        path = "/v1/agent/connect/ca/leaf/people?renew"
        token = self._federation.secret_in(at, secret)
        if not (response := self._federation.server(at).http("GET", path, token=token)):
            return Result(1, str(response))
        self.certificates.append(response.json()["CertPEM"])
        return DONE

    def log_out(self, person: str) -> Result:
        """Her token has no auth method, so an administrator deletes it instead."""
        accessor = self.personal_tokens[self._model.people.newest(person)]["AccessorID"]
        return self._run(self._federation.primary, "acl", "token", "delete", "-id", accessor)

    def remove_person(self, at: str, person: str, *flags: str) -> Result:
        result = self._run(at, "people", "remove", *flags, person)
        # After a logout and a promotion, the sites that knew her may be gone. She is removed all the same.
        if result.status == 1 and "No site has reported a person" in result.output:
            result = DONE
        # The model closes connections in this step, but the primary first waits for absent sites.
        federation = self._federation
        membership = federation.leader(federation.primary).agent.core.server.context.membership
        if unsettled_removals(membership.current):
            federation.until(lambda: not unsettled_removals(membership.current))
            federation.sleep(CUTOFF_S)
        return result

    # -- machines

    def _host(self, site: str) -> str:
        return f"{site}/{self._federation.of(site)[-1].name}"

    def withdraw(self, site: str, service: str) -> Result:
        return self._run(
            self._federation.primary, "machines", "withdraw", self._host(site), service
        )

    def grant(self, site: str, service: str) -> Result:
        result = self._run(self._federation.primary, "machines", "grant", self._host(site), service)
        if result:
            self.services[site, service].deploy()
        return result

    def revoke(self, site: str) -> Result:
        return self._expel(f"machines revoke {self._host(site)}")

    def _expel(self, command: str) -> Result:
        """These commands have an exit status of their own if an absent site has yet to learn of them."""
        result = self._federation.server().try_run(command)
        is_any_away = any(site.absence in ("off", "cut") for site in self._model.sites.values())
        return DONE if is_any_away and result.status == UNCONFIRMED else result

    def replace(self, site: str) -> Result:
        """Follows "Replace a machine" in docs/how-to/machines.md, with its boot script."""
        federation = self._federation
        old = federation.of(site)[-1]
        old.lose_disk()
        output = federation.server().run(f"federation invite -replace {old.name} {site}")
        (line,) = re.findall(r"^proconsul\d_\S+$", output, re.MULTILINE)
        new = federation.machine(site, old.name, ",".join(old.roles))
        if new.is_server:
            self._snapshots[site].clear()
        options = f"-join {line} -start-empty" if new.is_server else f"-join {line}"
        for _ in range(SETUP_TRIES):  # It is refused while the old machine counts as alive.
            federation.sleep(15)
            if result := new.set_up(options):
                break
        assert result, result.output
        federation.until(new.is_ready)
        result = new.as_root("services restore")
        for name, start in re.findall(
            r"Registered (\S+)\. .*\s+\S+ (connect envoy .*)", result.output
        ):
            new.units[name] = shlex.split(start)
            new.start(name)
        for name in SERVICES:
            self.services[site, name].machine = new
        return result

    # -- sites

    def confine(self, site: str) -> Result:
        self._federation.branches.add(site)
        self._snapshots[site].clear()
        return self._expel(f"federation confine {site}")

    def remove(self, site: str) -> Result:
        return self._expel(f"federation remove {site}")

    # -- events

    def leave(self, site: str, absence: str) -> Result:
        self._absent.add(site)
        if absence == "off":
            self._steps.power_off(site)
        self._cut_absent_sites()
        return DONE

    def come_back(self, site: str) -> Result:
        """The gateway restarts first. Its connections could otherwise deliver a state that has passed."""
        self._absent.discard(site)
        self._federation.of(site)[0].restart("gateway")
        self._cut_absent_sites()
        for machine in self._federation.of(site):
            machine.power_on()
        return DONE

    def _cut_absent_sites(self) -> None:
        self._federation.heal()
        for site in self._model.sites.values():
            for other in self._model.sites.keys() - {site.name} if site.absence == "cut" else ():
                self._steps.cut(site.name, other)
                self._steps.cut(other, site.name)

    def promote(self, site: str, *flags: str) -> Result:
        federation = self._federation
        if flags:
            self._steps.power_off(federation.primary)
        if site not in self._absent:
            return Result(0, federation.promote(site, force=bool(flags)))
        self.come_back(site)
        return Result(0, federation.until(lambda: federation.promote(site, force=True)))

    def review(self, site: str) -> Result:
        return self._run(site, "federation", "conflicts", "-discard")

    def snapshot(self, site: str) -> Result:
        self._snapshots[site].append(self._federation.snapshot(site))
        return DONE

    def restore(self, site: str, age: str, choice: str = "") -> Result:
        path = self._snapshots[site][-1 - int(age)]
        return self._federation.server(site).try_run(f"snapshot restore {choice} {path}")
