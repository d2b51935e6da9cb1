"""Count and time the models of a script, unedited and in its own environment.

    jobs          what the probe is asked to do, and what it reported
    programs      run a command with a job; `processes` waits for it, and leaves none behind
    model_rule    which calls of a script are its model
    costs         its counts and estimates by part, from its trace; `cost_table` presents them for `oasis flops`
    times         its warm time; `rounds` repeats that beside a control, and `kinds` splits it
    read_only     keeps a run on shapes from writing its meaningless results
    inside/       the other side, which `oasis.core.observer.models` loads into the script's process

Only JSON, the records of a trace and the rows of `call_log` pass between the two sides.
"""
