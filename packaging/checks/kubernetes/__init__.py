"""The scenarios of test_kubernetes.py."""
