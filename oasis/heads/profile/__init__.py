"""`oasis profile`: measure where each attention head attends, and choose the local pattern that fits it.

`pipeline` runs these steps, for a model with `measure`, and for a script with `oasis.heads.scripts.profile`:

    plan      `plan` loads the model and clips, and validates the request; `startup` overlaps that with the imports
    measure   `measure` collects the statistics, while `recording` and `typical_heads` keep attention maps
    choose    `oasis.routing` applies the rule; `summaries` chooses summary keys, by importance or output change
    compare   `comparison` runs the dense and the routed model
    write     `answer` and `page` present the files that `results` reads; `attention_maps` draws the maps

This file imports nothing, so that pages can be rebuilt without torch.
"""
