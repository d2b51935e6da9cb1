"""`oasis upscale`: restore files of any length and size in bounded memory, in segments that survive a restart."""
