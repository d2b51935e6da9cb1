"""`oasis compare`: run several upscalers on a few frames of a video and show them side by side.

`excerpt` chooses frames and stores them as a clip, `upscalers` runs and measures models on it, `finished` adds the
outputs of other programs, which `placing` finds in the video, and `page` shows the results. All files are in one
folder,
and a second call reuses them.
"""
