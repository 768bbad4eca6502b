"""The rows of the membership record about removed people (docs/design/certificates.md).

They are revocations of the kind `token`, so every server stores them and passes them on. No branch gets or
reports them.

    subject                                      meaning
    person/NAME/TIME                             her tokens until TIME (Unix ns) and their leaves have ended
    person/NAME/TIME/service/IDENTITY            the removal closes the connections of this identity
    person/NAME/TIME/branch/BRANCH/INCARNATION   the removal closes the connections from this branch
    person/NAME/TIME/branch/BRANCH/INCARNATION/IDENTITY
                                                 it closes only those of one identity from there
    person/NAME/TIME/settled                     the primary has written the cutoffs for all other sites
    person/NAME/TIME/unknown                     no site knew the name, so it may be misspelt
    person/NAME/TIME/roles                       the reason lists the roles of the token that has expired

TIME is the primary's. It dates a removal no earlier than her tokens, and a new token after her last removal,
so clocks do not decide that order. After a promotion, a restore can still revive a deleted token that the
former primary had dated in the future. She then has to be removed again.

All anchors exclude her earlier markers, since any site may have signed for her. A marker is a hash of her
name and of the time of her last removal, so she can be added again. With a counter instead, a site that
learns of the removal before her token is deleted would sign with the next count. With a marker for each
token, every logout would change every proxy in every site.

Anchors exclude the last 128 removed people, and the last 8 removals of each, and these never displace
machines. Older leaves are accepted again until they expire. The anchors are public, so a stranger who guesses
a name learns when she was removed. The rows take about 150 bytes each, and are never pruned.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from urllib.parse import quote, unquote

from proconsul.domain.acl.people import NAME, person_of
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.row_maps import grouped, lookup
from proconsul.domain.mesh.ca.anchors import RemovedPerson, person_tag

PEOPLE_MAX = 128
"""How many of the last removed people the anchors exclude. Machines have limits of their own."""
REMOVALS_MAX = 8
"""How many removals of one person count. Her leaves from before her first one are always excluded."""
_KEEPS = "keep-connections"
_EXPIRED = "expired"
_SUBJECT = re.compile(
    rf"person/(?P<name>{NAME.pattern})/(?P<at_ns>[0-9]{{1,19}})"
    r"(/service/(?P<service>[^/]+)"
    r"|/branch/(?P<branch>[^/]+)/(?P<incarnation>[0-9]{1,10})(/(?P<identity>[^/]+))?)?"
)


class PersonRemoval(NamedTuple):
    """One removal of one person."""

    name: str
    at_ns: int

    def row(self, *, closes: bool = True) -> Revocation:
        """Returns the row of the removal itself. `closes` says whether her connections are to be closed."""
        return self._row("", "" if closes else _KEEPS)

    def expiry(self) -> Revocation:
        """Returns the row of a routine removal, which closes only known identities.

        Her last token has expired, or a token with another role is about to replace her earlier ones.
        """
        return self._row("", _EXPIRED)

    def is_expiry(self, record: Membership) -> bool:
        """Returns True if the record has this removal as the result of `expiry`."""
        row = record.revocations.get(self.row().id)
        return row is not None and row.reason == _EXPIRED

    def former_roles(self, names: Iterable[str]) -> Revocation:
        """Returns the row that keeps an expired person's roles for her renewal."""
        return self._row("/roles", ",".join(names))

    def roles_in(self, record: Membership) -> tuple[str, ...]:
        """Returns the names that `former_roles` has recorded, of which there may be none."""
        row = record.revocations.get(self.former_roles(()).id)
        return tuple(row.reason.split(",")) if row and row.reason else ()

    def unknown_mark(self) -> Revocation:
        """Returns the row that keeps this removal from making its name a known one."""
        return self._row("/unknown")

    def cutoff_of_service(self, identity: str) -> Revocation:
        """Returns the row that closes the connections of an identity, given by its folded name or `*`."""
        return self._row(f"/service/{_escaped(identity)}")

    def cutoff_of_branch(self, branch: str, incarnation: int, identity: str = "") -> Revocation:
        """Returns the row that closes the connections from a branch, or only those of one identity."""
        return self._row(f"/branch/{branch}/{incarnation}/{_escaped(identity)}".removesuffix("/"))

    def settlement(self) -> Revocation:
        """Returns the row that says that no site remains to be asked about this removal."""
        return self._row("/settled")

    def _row(self, suffix: str, reason: str = "") -> Revocation:
        subject = f"person/{self.name}/{self.at_ns}{suffix}"
        return Revocation(Revoked.TOKEN, subject, self.at_ns // 10**9, reason)


def _escaped(identity: str) -> str:
    return quote(identity, safe="", errors="replace").lower()


def removed_name(row: Revocation) -> str:
    """Returns the person whom a row removes. It is empty for all other rows, including cutoffs."""
    found = _parse(row)
    return found["name"] if found and not (found["service"] or found["branch"]) else ""


def _parse(row: Revocation) -> re.Match[str] | None:
    return _SUBJECT.fullmatch(row.subject) if row.kind is Revoked.TOKEN else None


def _removal_time_ns(row: Revocation) -> int:
    return int(row.subject.rpartition("/")[2])


def _is_cutoff(row: Revocation) -> bool:
    return bool(_parse(row)) and not removed_name(row)


def removals_of(record: Membership, name: str) -> RemovedPerson:
    """Returns the removals of a person, of which there may be none."""
    rows = lookup(record.revocations, removed_name, name)
    closes = {_removal_time_ns(row): row.reason != _KEEPS for row in rows}
    closed_ns = max(filter(closes.get, closes), default=0)
    times_ns = tuple(sorted(closes)[-REMOVALS_MAX:])
    is_expiry = PersonRemoval(name, closed_ns).is_expiry(record)
    return RemovedPerson(person_tag(name), times_ns, closed_ns, is_expiry)


def operator_removal_ns(record: Membership, name: str) -> int:
    """Returns the time of her last removal that was neither an expiry nor a change of her role, or 0."""
    rows = lookup(record.revocations, removed_name, name)
    return max((_removal_time_ns(row) for row in rows if row.reason != _EXPIRED), default=0)


def ssh_access_of(record: Membership, name: str) -> SshAccess | None:
    """Returns a person's SSH access, even if it has expired. It is None without keys, or after a removal."""
    grant = record.ssh_grants.get(name)
    if grant and grant.keys.value and operator_removal_ns(record, name) < grant.keys.at_ns:
        return grant.access
    return None


def all_ssh_access(record: Membership) -> list[SshAccess]:
    """Returns everybody who has SSH keys, by name."""
    return [access for name in sorted(record.ssh_grants) if (access := ssh_access_of(record, name))]


def was_known(record: Membership, name: str) -> bool:
    """Returns True if some site knew this person at one of her removals."""
    rows = lookup(record.revocations, removed_name, name)
    removals = (PersonRemoval(name, _removal_time_ns(row)) for row in rows)
    return any(row.unknown_mark().id not in record.revocations for row in removals)


def removed_names(record: Membership) -> list[str]:
    """Returns everybody who was ever removed, also by an expiry."""
    return [str(name) for name in grouped(record.revocations, removed_name) if name]


def unsettled_removals(record: Membership) -> list[PersonRemoval]:
    """Returns the removals that close connections, and about which the primary has yet to ask the sites."""
    removals = (
        PersonRemoval(removed_name(row), _removal_time_ns(row))
        for row in lookup(record.revocations, removed_name, *removed_names(record))
        if row.reason != _KEEPS
    )
    return sorted(row for row in removals if row.settlement().id not in record.revocations)


def closed_identities(record: Membership, removal: PersonRemoval, here: str) -> set[str]:
    """Returns the identities whose connections this removal, or a later one of hers, has closed."""
    return {
        unquote(row["service"])
        for row in _cutoffs(record, here)
        if row["service"] and row["name"] == removal.name and int(row["at_ns"]) >= removal.at_ns
    }


def latest_removed(record: Membership) -> tuple[RemovedPerson, ...]:
    """Returns the people whom the anchors exclude, the latest last."""
    people = [removals_of(record, name) for name in removed_names(record)]
    return tuple(sorted(people, key=lambda row: (row.latest_ns, row.tag))[-PEOPLE_MAX:])


def is_of_removed_person(record: Membership, token: ACLToken) -> bool:
    """Returns True if a token is from before its owner's removal. A restore can bring such a token back."""
    if not (name := person_of(token)):
        return False
    removed_ns = removals_of(record, name).latest_ns
    return removed_ns != 0 and token.created_ns <= removed_ns


def service_cutoffs(record: Membership, here: str) -> Counter[str]:
    """Counts the removals that close the connections of each identity."""
    return Counter(unquote(row["service"]) for row in _cutoffs(record, here) if row["service"])


def branch_cutoffs(record: Membership, here: str) -> Counter[tuple[str, int]]:
    """Counts the removals that close the connections from each incarnation of a branch."""
    rows = (row for row in _cutoffs(record, here) if row["branch"] and not row["identity"])
    return Counter((row["branch"], int(row["incarnation"])) for row in rows)


def identity_cutoffs(record: Membership, here: str) -> dict[str, dict[str, int]]:
    """Counts the removals that close the connections of single identities, by their present branch."""
    found: dict[str, dict[str, int]] = {}
    for row in _cutoffs(record, here):
        if row["identity"] and record.roles.incarnation(row["branch"]) == int(row["incarnation"]):
            counts = found.setdefault(row["branch"], {})
            identity = unquote(row["identity"])
            counts[identity] = counts.get(identity, 0) + 1
    return found


def _cutoffs(record: Membership, here: str) -> Iterator[re.Match[str]]:
    """Yields the cutoffs that are in force in the datacenter `here`.

    A cutoff counts only once the row of its removal has arrived, because until then she could simply connect
    again. A branch never gets that row. Its cutoffs always count, because it writes them only after it has
    found the removal in the anchors that it copies from the primary.
    """
    for found in filter(None, map(_parse, lookup(record.revocations, _is_cutoff, True))):
        removal = PersonRemoval(found["name"], int(found["at_ns"]))
        if removal.row().id in record.revocations or record.roles.is_branch(here):
            yield found
