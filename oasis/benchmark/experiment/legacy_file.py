"""The experiment's file of version 1, which OASIS 0.7.0 wrote."""

import re

import yaml

_ON_EVERY_DATASET = {"psnr": "psnr@y", "ssim": "ssim@y", "clipiqa": "clipiqa@pyiqa"}
"""What these names meant under `metrics`, even where a dataset's papers mean something else."""


def upgrade(root: yaml.Node) -> None:
    """Turn the nodes of such a file into those of version 2. One that has the key `datasets` is already of that."""
    nodes = {key.value: (key, value) for key, value in root.value if isinstance(key, yaml.ScalarNode)}
    if "datasets" in nodes:
        return
    if "data" in nodes:
        nodes["data"][0].value = "datasets"
    if "metrics" in nodes:
        listed = nodes["metrics"][1]
        for node in listed.value if isinstance(listed, yaml.SequenceNode) else [listed]:
            if isinstance(node, yaml.ScalarNode):
                node.value = re.sub(
                    r"[^,;\s]+", lambda word: _ON_EVERY_DATASET.get(word[0].lower(), word[0]), node.value
                )
