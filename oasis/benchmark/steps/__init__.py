"""The steps of a run, which `runner` calls in order."""
