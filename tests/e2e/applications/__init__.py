"""The programs around real libraries that `soak_real_programs.py` runs."""
