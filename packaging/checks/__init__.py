"""The checks of packaging/test.py."""
