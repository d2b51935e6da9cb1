"""`oasis repair`: detect and restore briefly degraded frames of a video.

`detection` finds bad frames from their `quality` features, `restore` reconstructs them from their remaining content and
their neighbours, `run` writes the video with all other frames unchanged, and `page` shows them before and after.
"""
