"""Video and image I/O: codecs, containers, colour matrices, ranges and channel order.

Reading starts in `source`. Videos are opened by `containers` and decoded by `decoding`; images are read by `stills`,
and folders of them by `folders`. `random_access` seeks to frames. Writing starts in `target`, which encodes with
the ffmpeg binary; `remux` joins segments with the source's other `streams`, and `remux_check` verifies the result.
Only `reading` and `tensors`, which converts clips for networks, import torch.

Pitfalls of the libraries and formats:

- PyAV's `frame.side_data` creates a reference cycle, and PyAV crashes on a PNG with a colour profile unless the
  profile's name is hidden.
- FFmpeg decodes tiled TIFF as black, PyAV returns single tiles of HEIC, and ffmpeg starts the clock at the first stream
  that it maps.
- Matroska has no edit lists, so trimmed audio is re-encoded. Chrome marks every recording as transparent; only frames
  with a BlockAddition can be.
"""
