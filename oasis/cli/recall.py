"""`oasis recall`: evaluate sparse attention masks and kernels, head by head."""

import argparse
import math

from oasis.cli import options
from oasis.cli.parser import Commands, add_command
from oasis.core.files.manifest import check_result_folder
from oasis.errors import UserError


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _recall).add_usage(f"""
        choice CHOICE      how keys are selected:
                           - mean:ratio=0.25: this fraction of blocks, ranked by mean query times mean key
                           - subblocks:ratio=0.25: the same, ranked by quarter blocks
                           - top-p:mass=0.9: the fewest blocks with this estimated attention mass
                           - a pattern such as frame or window-8x8, or a routing.json
                           - a mask file (.npy, .safetensors, .pt) with 1 for visible keys; hides:MASK if 1 hides a key
                           - MODULE:NAME: a function of q and k that returns the selected blocks
                           - all: for a --kernel that is dense or does not expose its blocks
        paths [PATH...]    saved queries, keys and values, one file or folder per clip (default: run --model)
        --blocks SIZE=64   block size in tokens, such as 64; queries x keys, such as 128x64 for SpargeAttn; or frames x
                           rows x columns: 4x4x4 for SGLang's cubes, 6x8x8 for its sliding tiles, 4x8x8 for vLLM-Omni's
                           VSA
        --kernel FUNCTION  MODULE:NAME with the signature of torch's scaled_dot_product_attention; its output is
                           compared with dense attention, and with exact attention over the selected keys
        --at-least NUMBER  attention mass that the exported budgets preserve for each head (default: 0.9); if given,
                           exit with 1 when CHOICE preserves less
        --max-error NUMBER  exit with 1 if the relative error of any head's output (of the kernel, or else of CHOICE)
                           against dense attention exceeds this
        --run-steps N      denoising steps of the run that will use the budgets (default: the number measured); for
                           MiniMax-H3 with num_inference_steps=50, SGLang up to 0.5.21 runs 49, later versions 50
        --out OUT=runs/recall  folder for the table, the HTML page, and settings for SGLang, vLLM-Omni, ComfyUI,
                           SpargeAttn and SVOO (listed in engines.csv); earlier results move to OUT/replaced-N
        {options.DEVICE_OPTION}
        [for saved tensors]
        --tokens PARTS     layout of the sequence, such as text=256,video=13x30x45; only video tokens are then sparse
        --layout hnd|nhd=hnd  axis order: heads first (hnd) or tokens first (nhd)
        [for a running model]
        --model MODEL=tiny  a dense model: tiny, random-tiny, the folder of an OASIS model, or diffusers:PATH
        --data CLIPS=builtin-test  {options.DATA_HELP}
        --clips N=4        use only the first N clips
        {options.CLIP_OPTIONS}
        {options.DIFFUSERS_OPTIONS}
    """)


def _recall(args: argparse.Namespace) -> int:
    """Measure the attention mass that a sparse mask or kernel preserves in each head.

    The selection is compared, at the same density, with the optimal one, the nearest blocks and a random baseline. The
    command also writes per-head budgets for inference engines.

    Exit status: 1 if --at-least or --max-error is not met or a kernel returns NaN; 2 for invalid input, such as a
    function that raises.
    """
    sizes = tuple(int(side) if side.isdecimal() else 0 for side in args.blocks.split("x"))
    if len(sizes) > 3 or min(sizes) < 1:
        raise UserError(
            f"--blocks is {args.blocks!r}; expected a number of tokens such as 64, queries x keys such as 128x64, or "
            "a cube such as 4x4x4"
        )
    min_mass = 0.9 if args.at_least is None else args.at_least
    if not 0 < min_mass <= 1:
        raise UserError(f"--at-least is {args.at_least}; it must be greater than 0 and at most 1")
    if args.max_error is not None and not args.max_error >= 0:
        raise UserError(f"--max-error is {args.max_error}; it must be a non-negative relative error, such as 0.05")
    out = check_result_folder(args.out, "recall")

    from oasis.extras.recall import measure
    from oasis.extras.recall.saved_tensors import parse_tokens

    request = options.dataclass_from_arguments(
        measure.RecallRequest,
        args,
        paths=tuple(args.paths or ()),
        tokens=parse_tokens(args.tokens) if args.tokens else None,
        cut=None if args.paths else options.clip_selection(args),  # saved tensors need no PyAV
        blocks=sizes,
        share=min_mass,
        diffusers=options.diffusers_options(args),
    )
    summary = measure.measure(request, out)
    print(summary.line)
    print(out / "index.html" if (out / "index.html").exists() else out / "recall.csv")
    mass_too_low = args.at_least is not None and summary.kept < min_mass - 1e-6
    error_too_high = args.max_error is not None and summary.error > args.max_error
    return int(mass_too_low or error_too_high or math.isinf(summary.error))
