"""`oasis repair`: detect and restore briefly degraded frames of a video.

`find` finds bad frames by their `quality`; `restore` makes them anew from what they still show and from their
neighbours; `run` writes the video, in which all other frames stay as they are, and `page` shows before and after.
"""
