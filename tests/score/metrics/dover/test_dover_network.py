import json
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from torch import Tensor

from oasis.score.metrics import dover_network
from oasis.score.metrics.dover_network import ConvNeXt3D, Dover, SwinTransformer3D, empty_network, fragment_positions


def small(folder: Path) -> Dover:
    config = json.loads((folder / "config.json").read_text())
    technical, aesthetic = config["technical_SwinTransformer3D_kwargs"], config["aesthetic_ConvNeXt3D_kwargs"]
    network = Dover(
        SwinTransformer3D(
            technical["embed_dim"],
            tuple(technical["depths"]),
            tuple(technical["num_heads"]),
            tuple(technical["window_size"]),
        ),
        ConvNeXt3D(tuple(aesthetic["depths"]), tuple(aesthetic["dims"])),
        hidden=config["head_hidden_channels"],
    )
    network.load_state_dict(load_file(folder / "weights.safetensors"))
    return network.eval()


def stages(network: Dover, branch: str, clip: Tensor) -> dict[str, Tensor]:
    """Run a branch of one clip; every stage by its name in the shared outputs, channels first."""
    recorded: dict[str, Tensor] = {}

    def keep(name: str, channels: int) -> Callable[..., None]:
        return lambda module, inputs, out: recorded.update({name: out.squeeze(0).movedim(channels, 0)})

    backbone = network.technical_backbone if branch == "technical" else network.aesthetic_backbone
    hooks = [backbone.register_forward_hook(keep("feat", 0))]
    if branch == "technical":
        hooks.append(backbone.patch_embed.register_forward_hook(keep("patch_embed_out", -1)))
        hooks += [x.register_forward_hook(keep(f"layer{i}_out", -1)) for i, x in enumerate(backbone.layers)]
    else:
        hooks += [x.register_forward_hook(keep(f"stage{i}_out", 0)) for i, x in enumerate(backbone.stages)]
    with torch.inference_mode():
        recorded["score_map"] = (network.technical if branch == "technical" else network.aesthetic)(clip)
    for hook in hooks:
        hook.remove()
    return {f"{branch}_{name}": out for name, out in recorded.items()}


@pytest.mark.parametrize("branch", ["technical", "aesthetic"])
@pytest.mark.parametrize("case", ["tiny", "tiny_padding"])
def test_every_stage_equals_the_authors(case: str, branch: str, shared: Callable[[str], Path]) -> None:
    folder = shared(f"golden/dover/{case}")
    network = small(folder)
    clips = load_file(folder / "inputs.safetensors")[f"{branch}_u8"]
    expected = {name: x for name, x in load_file(folder / "outputs.safetensors").items() if name.startswith(branch)}
    score = expected.pop(f"{branch}_score")
    result = [stages(network, branch, clip) for clip in clips]
    assert set(result[0]) == set(expected)
    for name, official in expected.items():
        torch.testing.assert_close(torch.stack([item[name] for item in result]), official, atol=2e-5, rtol=1e-4)
    maps = torch.stack([item[f"{branch}_score_map"] for item in result])
    assert maps.mean().item() == pytest.approx(score.item(), abs=2e-5)


def test_the_network_has_the_authors_names_shapes_and_types(shared: Callable[[str], Path]) -> None:
    lines = shared("golden/dover/names.txt").read_text().splitlines()
    official = {tuple(line.split("\t")) for line in lines}
    result = {(name, str(tuple(x.shape)), str(x.dtype)[6:]) for name, x in empty_network().state_dict().items()}
    assert len(lines) == 381
    assert result == official


def test_fragments_cover_a_map_evenly() -> None:
    row, column, _ = fragment_positions((2, 56, 14), (8, 7, 7), (0, 0, 0)).unbind(-1)
    assert row[1, :, 3].tolist() == [i // 8 for i in range(56)]
    assert column[0, 9].tolist() == [j // 2 for j in range(14)]


def test_how_many_windows_share_a_call_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, shared: Callable[[str], Path]
) -> None:
    folder = shared("golden/dover/tiny_padding")
    network = small(folder)
    clip = load_file(folder / "inputs.safetensors")["technical_u8"][0]
    with torch.inference_mode():
        together = network.technical(clip)
        monkeypatch.setattr(dover_network, "WINDOWS_AT_ONCE", 1)
        torch.testing.assert_close(network.technical(clip), together, atol=1e-6, rtol=0)
