"""The programs around real libraries that `test_real_programs.py` runs."""
