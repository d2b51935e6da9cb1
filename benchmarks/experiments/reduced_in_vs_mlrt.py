"""Run exported models in vs-mlrt and ONNX Runtime, without OASIS, and compare their output with OpenVINO's.

    python3.12 -m venv vs && vs/bin/pip install vapoursynth vapoursynth-mlrt-ov onnxruntime numpy
    python benchmarks/experiments/reduced_in_vs_mlrt.py --python vs/bin/python --runs runs/atlas/rlfn

Each run is a folder that `oasis redundancy` wrote. vs-mlrt is GPL software; it runs in an environment of its own, and
is not a dependency of OASIS.
"""

import argparse
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pandas as pd
import torch

from oasis import files, video
from oasis.data import builtin
from oasis.deploy.runtime import Session
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.redundancy.quality import psnr_between

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "runtimes.csv"
HEIGHT, WIDTH = 144, 180
CLIENT = """
import sys

import numpy as np
import onnxruntime
import vapoursynth as vs

path, stack = sys.argv[1], np.load(sys.argv[2])


def as_clip(planes):
    def fill(n, f):
        frame = f.copy()
        for index, plane in enumerate(planes):
            np.asarray(frame[index])[:] = plane
        return frame

    blank = vs.core.std.BlankClip(width=planes.shape[2], height=planes.shape[1], format=vs.RGBS, length=1)
    return blank.std.ModifyFrame(blank, fill)


frame = vs.core.ov.Model([as_clip(planes) for planes in np.split(stack[0], stack.shape[1] // 3)], path).get_frame(0)
outputs = {
    "vs-mlrt": np.stack([np.asarray(frame[index]) for index in range(3)])[None],
    "onnxruntime": onnxruntime.InferenceSession(path).run(None, {"input": stack})[0],
}
np.savez(sys.argv[3], **outputs)
"""


def compare(run: Path, python: Path) -> dict[str, Any]:
    """Return the PSNR-Y between the output of each runtime and OpenVINO's, and that between int8 and float."""
    path = run / "reduced" / MODEL_FILE
    window = onnx.load(path).graph.input[0].type.tensor_type.shape.dim[1].dim_value // 3
    clip = builtin.render_clip("chelsea-over-flower", frames=window, height=HEIGHT, width=WIDTH, degraded=False).hr
    stack = (video.frames_to_tensor(clip) / 255).flatten(0, 1)[None].contiguous()
    (expected,) = Session(path)(stack)
    with tempfile.TemporaryDirectory() as folder:
        inputs, outputs = Path(folder, "input.npy"), Path(folder, "outputs.npz")
        np.save(inputs, stack.numpy())
        environment = os.environ | {"ORT_DISABLE_TELEMETRY": "1"}
        subprocess.run([python, "-I", "-c", CLIENT, path, inputs, outputs], env=environment, check=True)
        others = {name: torch.from_numpy(output) for name, output in np.load(outputs).items()}
    others["float"] = Session(run / "reduced" / FLOAT_FILE)(stack)[0]
    return {"network": run.name, **{name: psnr_between(output, expected) for name, output in others.items()}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", type=Path, required=True, help="a Python with vs-mlrt and ONNX Runtime")
    parser.add_argument("--runs", type=Path, nargs="+", required=True, help="result folders of `oasis redundancy`")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    args = parser.parse_args()
    table = pd.DataFrame([compare(run, args.python) for run in args.runs])
    files.write_csv(args.out, table, 4)
    print(table.to_string())


if __name__ == "__main__":
    main()
