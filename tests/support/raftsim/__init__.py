"""Raft in a simulation: virtual time, a faulty network, disks and clocks, clients, and invariants.

The seed determines a run completely. `world.run_seed` is the entry point. Modules: `clock` (time), `disk`,
`network`, `server` (one machine with its disk and state machine), `standing` (whether it may vote), `client`,
`faults`, `wrong_disks`, `invariants` (what must never happen) and `world` (all of it together).
"""
