"""Whole federations of real agents in virtual time. Begin with `federation.py` and `machine.py`."""
