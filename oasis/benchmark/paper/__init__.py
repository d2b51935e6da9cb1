"""The experiments section of a paper: its tables and figures, drawn from a run's folder without running a method."""
