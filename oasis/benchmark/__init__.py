"""Benchmark harness: run VSR methods on test sets and compare their quality and cost (`oasis bench`).

Start at `runner`, which takes a `request` (from `api` or the command line) through these subpackages to a `result`:

1. `datasets` finds the test sets, and derives their files.
2. `methods` has each kind of method, with its identity. `method_selection` turns arguments into methods.
3. `costs` counts and times the models.
4. `planning` compares what the table needs with the `store`, and makes jobs.
5. `execution` runs them, and adds their results to the store.
6. `tables` exports the stored results under the names of this run, and `leaderboard` typesets them.

A new kind of method subclasses `methods.base.Method`, and gets a branch in `method_selection`. A new network or model
file format belongs in `oasis.networks`.
"""
