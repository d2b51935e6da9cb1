"""The former name of the pytest plugin `pytest_oasis`, for `pytest -p` and `pytest_plugins`. Nothing imports it."""

from oasis.extras.references.checker import References
from pytest_oasis import FOLDER, oasis_references, pytest_addoption, pytest_terminal_summary

__all__ = ["FOLDER", "References", "oasis_references", "pytest_addoption", "pytest_terminal_summary"]
