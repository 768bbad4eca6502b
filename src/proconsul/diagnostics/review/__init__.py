"""The servers' review of a write of intentions or config entries, which every interface shows.

It is a request of its own, because an older agent would ignore a parameter of the write, and would write. It
runs the leader's own checks, and stores nothing. So its remarks are about the state at that moment, and the
write repeats each check that is enforced.
"""
