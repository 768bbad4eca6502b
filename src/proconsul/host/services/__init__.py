"""Adds applications to this machine and removes them, with their tokens and sidecars.

It also gives their upstreams local names.
"""
