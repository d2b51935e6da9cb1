"""`oasis compare`: run several upscalers on a few frames of a video and show them side by side.

`excerpt` selects frames and stores them as a clip, `upscalers` runs and scores models on it, `external_outputs` adds
outputs of other programs, `registration` aligns those outputs with the video, and `page` shows the results. All files
are stored in one folder and are reused by later calls.

A page opened from disk cannot fetch data, so comparisons are loaded as scripts.
"""
