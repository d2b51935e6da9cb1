"""Benchmark harness: run VSR methods on test sets and compare their quality and cost (`oasis bench`).

Start at `runner`, whose `steps` take a `request` through these subpackages to a `result`:

1. `experiment` fills the request from a file and the given options, and stores it with the results.
2. `datasets` finds the test sets, and derives their files.
3. `methods` has each kind of method, with its identity. `method_selection` turns the request into rows of these.
4. `planning` compares what the table needs with the `store`, and makes jobs.
5. `execution` runs them, and adds their results to the store.
6. `costs` then counts and times each method on the cost clip.
7. `tables` exports the stored results under the names of this run. `leaderboard` and `paper` typeset them.

A new kind of method subclasses `methods.base.Method`, and gets a branch in `method_loading`. A new network or model
file format belongs in `oasis.networks`.
"""
