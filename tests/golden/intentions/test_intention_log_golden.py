"""Our state machine accepts and refuses the same changes of intentions as that of Consul 1.16.4."""

import json
import lzma
from pathlib import Path

from proconsul.domain.codec.json_view import json_view
from proconsul.state.fsm import Fsm


def test_the_recorded_log_leads_through_the_states_of_consul() -> None:
    rows = json.loads(lzma.decompress(Path(__file__).with_name("log.json.xz").read_bytes()))
    fsm = Fsm()
    expected = [list[object](), []]
    for index, command, state in rows:
        fsm.apply(index, bytes.fromhex(command))
        if index % 50 == 0:
            fsm.restore(list(fsm.snapshot()))
        expected = state or expected
        entries = fsm.store.config_entries
        assert [
            list(map(json_view, entries.all("service-intentions").value)),
            [entry.modify_index for entry in entries.all().value],
        ] == expected, bytes.fromhex(command)
    assert fsm.store.intentions.is_migrated
