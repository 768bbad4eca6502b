"""Builds a server in stages: `consensus`, `cluster`, `features`, `dispatch` and `events`.

A stage gets the finished earlier ones. `cycles` has all references to later ones.
"""
