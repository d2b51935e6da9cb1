"""Run exported models in vs-mlrt and ONNX Runtime, without OASIS, and compare their output with OpenVINO's.

    python3.12 -m venv vs && vs/bin/pip install vapoursynth vapoursynth-mlrt-ov onnxruntime numpy
    python benchmarks/experiments/reduced_in_vs_mlrt.py --python vs/bin/python --runs runs/atlas/rlfn

With `--tensorrt GT`, it builds TensorRT-RTX engines instead, which needs no GPU and shows neither their output nor
speed: one from the float file after vs-mlrt's conversion to float16, and one from the int8 file for TensorRT. The loss
of that file against the float file is measured in ONNX Runtime, on the first frame of each clip in GT.

    vs/bin/pip install tensorrt-rtx-cu12 onnx onnxconverter-common

Each run is a folder that `oasis redundancy` wrote. vs-mlrt is GPL software and TensorRT is proprietary; they run in an
environment of their own, and are not dependencies of OASIS.
"""

import argparse
import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pandas as pd
import torch

from oasis.core import files
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.networks.deploy.runtime import Session
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.networks.spec import Convention
from oasis.redundancy.inputs.samples import Cropping, read_samples
from oasis.redundancy.quality import psnr_between
from oasis.redundancy.reducing.tensorrt import FILE as TENSORRT_FILE
from oasis.score.metrics.of_tensors import psnr_y

STORED = Path(__file__).parents[2] / "reports" / "redundancy"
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


clips = [as_clip(planes) for planes in np.split(stack[0], stack.shape[1] // 3)]
frame = vs.core.ov.Model(clips, path, config=lambda: {"INFERENCE_PRECISION_HINT": "f32"}).get_frame(0)
outputs = {
    "vs-mlrt": np.stack([np.asarray(frame[index]) for index in range(3)])[None],
    "onnxruntime": onnxruntime.InferenceSession(path).run(None, {"input": stack})[0],
}
np.savez(sys.argv[3], **outputs)
"""
TENSORRT_CLIENT = """
import sys
import warnings

import numpy as np
import onnx
import onnxruntime
import tensorrt_rtx as trt
from onnxconverter_common.float16 import convert_float_to_float16

float_file, int8_file, stacks = sys.argv[1], sys.argv[2], list(np.load(sys.argv[3]).values())
messages = []


class Logger(trt.ILogger):
    def log(self, severity, message):
        if int(severity) <= int(trt.ILogger.WARNING):
            messages.append(message)


def build(model):
    messages.clear()
    builder = trt.Builder(logger)
    network = builder.create_network(1 << int(trt.NetworkDefinitionCreationFlag.STRONGLY_TYPED))
    parser, config = trt.OnnxParser(network, logger), builder.create_builder_config()
    config.num_compute_capabilities = 1
    config.set_compute_capability(trt.ComputeCapability.SM89, 0)
    profile = builder.create_optimization_profile()
    profile.set_shape("input", *[stacks[0].shape] * 3)
    config.add_optimization_profile(profile)
    is_built = parser.parse(model.SerializeToString()) and builder.build_serialized_network(network, config) is not None
    return "; ".join(["built" if is_built else "failed", *dict.fromkeys(messages)])


logger, outputs = Logger(), {"version": trt.__version__}
with warnings.catch_warnings(action="ignore"):  # one for each weight that float16 cannot hold
    outputs["float16_engine"] = build(convert_float_to_float16(onnx.load(float_file), keep_io_types=True))
outputs["int8_engine"] = build(onnx.load(int8_file))
for name, path in (("float", float_file), ("int8", int8_file)):
    session = onnxruntime.InferenceSession(path)
    outputs |= {f"{name}{index}": session.run(None, {"input": stack})[0] for index, stack in enumerate(stacks)}
np.savez(sys.argv[4], **outputs)
"""


def run_client(python: Path, program: str, *arguments: Path) -> None:
    subprocess.run(
        [python, "-I", "-c", program, *arguments], env=os.environ | {"ORT_DISABLE_TELEMETRY": "1"}, check=True
    )


def build_engines(run: Path, python: Path, gt: Path) -> dict[str, Any]:
    """Return whether each engine was built, with any warnings, and the change in PSNR-Y from float to int8."""
    paths = run / "reduced" / FLOAT_FILE, run / "reduced" / TENSORRT_FILE
    convention = json.loads({item.key: item.value for item in onnx.load(paths[0]).metadata_props}["oasis.convention"])
    window = convention.get("window") or 1
    target = Convention(window=window, window_target=convention.get("window_target")).target_index
    cropping = Cropping(
        frames=window, crop=(HEIGHT, WIDTH), scale=convention["scale"], max_clips=6, degradation="bicubic"
    )
    clips = read_samples(None, gt, cropping)
    with tempfile.TemporaryDirectory() as folder:
        inputs, outputs = Path(folder, "inputs.npz"), Path(folder, "outputs.npz")
        np.savez(inputs, *((clip.lq / 255).flatten(0, 1)[None].numpy() for clip in clips))
        run_client(python, TENSORRT_CLIENT, *paths, inputs, outputs)
        results = dict(np.load(outputs))
    changes = []
    for index, clip in enumerate(clips):
        assert clip.gt is not None
        frames = (torch.from_numpy(results[f"{name}{index}"]).clamp(0, 1) for name in ("float", "int8"))
        before, after = (psnr_y(frame, clip.gt[target][None]) for frame in frames)
        changes.append(after - before)
    engines = {name: str(results[name]) for name in ("version", "float16_engine", "int8_engine")}
    return {"network": run.name, **engines, "psnr_change": np.mean(changes), "worst_change": min(changes)}


def compare(run: Path, python: Path) -> dict[str, Any]:
    """Return the PSNR-Y between the output of each runtime and OpenVINO's, and that between int8 and float."""
    path = run / "reduced" / MODEL_FILE
    window = onnx.load(path).graph.input[0].type.tensor_type.shape.dim[1].dim_value // 3
    clip = builtin.render_clip("chelsea-over-flower", frames=window, height=HEIGHT, width=WIDTH, degraded=False).hr
    stack = (frames_to_tensor(clip) / 255).flatten(0, 1)[None].contiguous()
    (expected,) = Session(path)(stack)
    with tempfile.TemporaryDirectory() as folder:
        inputs, outputs = Path(folder, "input.npy"), Path(folder, "outputs.npz")
        np.save(inputs, stack.numpy())
        run_client(python, CLIENT, path, inputs, outputs)
        others = {name: torch.from_numpy(output) for name, output in np.load(outputs).items()}
    others["float"] = Session(run / "reduced" / FLOAT_FILE)(stack)[0]
    return {"network": run.name, **{name: psnr_between(output, expected) for name, output in others.items()}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", type=Path, required=True, help="a Python with vs-mlrt and ONNX Runtime")
    parser.add_argument("--runs", type=Path, nargs="+", required=True, help="result folders of `oasis redundancy`")
    parser.add_argument("--tensorrt", type=Path, metavar="GT", help="build TensorRT engines, and score on these clips")
    parser.add_argument("--out", type=Path, help="the table to write; by default the one in reports/redundancy")
    args = parser.parse_args()
    if args.tensorrt:
        table = pd.DataFrame([build_engines(run, args.python, args.tensorrt) for run in args.runs])
    else:
        table = pd.DataFrame([compare(run, args.python) for run in args.runs])
    files.write_csv(args.out or STORED / ("tensorrt.csv" if args.tensorrt else "runtimes.csv"), table, 4)
    print(table.to_string())


if __name__ == "__main__":
    main()
