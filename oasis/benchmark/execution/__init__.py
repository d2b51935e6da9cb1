"""Run the jobs of a plan (`jobs`), round by round (`sampling`), on one machine or a `cluster`."""
