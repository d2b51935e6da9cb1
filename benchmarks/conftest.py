"""The test files beside this one are links into pytest_benchmarks/, and run only if they are named."""

collect_ignore_glob = ["test_*.py"]
