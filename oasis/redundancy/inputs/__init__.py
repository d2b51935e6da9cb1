"""What an analysis starts from: the `original_model`, and its clips, which are real `samples` or `generated_clips`.

`refit` collects the statistics of the layers' inputs on these clips, and fits pruned layers to them.
"""
