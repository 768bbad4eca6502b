"""The remarks of a review do not contradict each other, or the write."""

from proconsul.domain.review import types as r
from tests.unit.mesh.intentions.test_called_sites import WEB
from tests.unit.mesh.intentions.test_intention_entries import entry
from tests.unit.mesh.intentions.test_review import EFFECTS, intention, review, reviewer, texts

DENIED_IN_DC2 = {"Name": "dc:dc2/db from web", "Action": "deny"}
ALLOWED_IN_DC2 = DENIED_IN_DC2 | {"Action": "allow"}


def test_an_effect_for_all_sites_names_those_in_which_it_does_not_hold() -> None:
    result = review(reviewer(entry(DENIED_IN_DC2)), intention("web", "db"))
    assert texts(result, *EFFECTS) == ["This allows web => db, except in dc2."]
    result = review(reviewer(entry(WEB, ALLOWED_IN_DC2)), intention("web", "db", "deny"))
    assert texts(result, *EFFECTS) == ["This denies web => db, except in dc2."]
    result = review(reviewer(entry(ALLOWED_IN_DC2)), intention("web", "db"))
    assert texts(result, *EFFECTS) == ["This allows web => db."]


def test_a_write_that_narrows_an_allow_is_not_advised_to_delete_its_new_rule() -> None:
    result = review(reviewer(entry(WEB)), {"Entry": entry(ALLOWED_IN_DC2)})
    assert texts(result, r.STILL_ALLOWED) == []
    assert texts(result, *EFFECTS) == ["This denies web => db, except in dc2."]
    result = review(reviewer(entry(WEB, ALLOWED_IN_DC2)), intention("web", "db", op="delete"))
    assert "web => dc:dc2/db remains" in texts(result, r.STILL_ALLOWED)[0]
