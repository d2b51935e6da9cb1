"""Stand-ins for the benchmark that test_connected.py starts through tox; Python imports this file as it starts.

DOVER's weights and demo clip cannot be had in CI, so the files in `$OASIS_STAND_INS` take their place. Any attempt to
reach another machine is refused, and logged there.
"""

import dataclasses
import json
import os
import sys
from pathlib import Path
from typing import Any


def refuse_other_hosts(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo" and arguments[0] != "127.0.0.1":
        with Path(os.environ["OASIS_STAND_INS"], "other-hosts.txt").open("a") as log:
            print(arguments[0], file=log)
        raise OSError(f"{arguments[0]} must not be reached")


def install_stand_ins(folder: Path) -> None:
    import torch

    from oasis.core import files
    from oasis.data.weights import WEIGHTS
    from oasis.score import registry
    from oasis.score.metrics import dover_network

    class RecordedDover(torch.nn.Module):
        """Returns the raw scores that the test has written down, whatever the clip."""

        def technical(self, clip: torch.Tensor) -> torch.Tensor:
            return torch.tensor(json.loads((folder / "raw.json").read_text())[:1])

        def aesthetic(self, clip: torch.Tensor) -> torch.Tensor:
            return torch.tensor(json.loads((folder / "raw.json").read_text())[1:])

    dover_network.load_dover = lambda path: RecordedDover()
    on_the_hub = tuple(source for source in WEIGHTS["dover"].sources if "huggingface.co" in source)
    WEIGHTS["dover"] = dataclasses.replace(
        WEIGHTS["dover"], sha256=files.sha256(folder / "DOVER.pth"), sources=on_the_hub
    )
    for metric in registry.metrics_of_family("dover"):
        example = metric.example and dataclasses.replace(metric.example, sha256=files.sha256(folder / "17734.mp4"))
        registry.METRICS[metric.name] = dataclasses.replace(metric, example=example)
    for name in ("vgg16", "realesr-general-x4v3"):  # the mirror lacks the first, and may have the second converted
        WEIGHTS[name] = dataclasses.replace(WEIGHTS[name], sources=())


if __name__ == "sitecustomize" and sys.orig_argv[1:3] == ["-m", "oasis"]:
    sys.addaudithook(refuse_other_hosts)
    install_stand_ins(Path(os.environ["OASIS_STAND_INS"]))
