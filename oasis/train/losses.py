"""Training losses, and a module that computes a stage's losses for a batch and can be wrapped by DDP or FSDP."""

from collections.abc import Sequence

import torch
from einops import rearrange
from jaxtyping import Bool, Float
from torch import Tensor, nn

from oasis.data.video.warp import sample_along_flow
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.model.unshuffle import unshuffle
from oasis.model.vae import SmallVAE
from oasis.model.wan_decoder import WanDecoder
from oasis.train.dataset import Batch, Motion
from oasis.train.encoder import WanEncoder
from oasis.train.perceptual import Features, perceptual_loss
from oasis.train.stages import Stage

LATENT_NOISE = 0.02  # relative to the latents' std; the decoder must tolerate imperfect latents


def latent_loss(
    predicted: Float[Tensor, "b c t h w"], target: Float[Tensor, "b c t h w"], weight: Float[Tensor, "c"]
) -> Float[Tensor, ""]:
    """Mean squared error of latents, each channel weighted, weights scaled to mean 1."""
    error = (predicted - target).square().mean(dim=(0, 2, 3, 4))
    return (error * weight / weight.mean()).mean()


def charbonnier(predicted: Float[Tensor, "..."], target: Float[Tensor, "..."], eps: float = 1e-3) -> Float[Tensor, ""]:
    """Mean of sqrt(error^2 + eps^2): squared error near zero, absolute error far from it."""
    return ((predicted - target).square() + eps * eps).sqrt().mean()


def gradient_loss(predicted: Float[Tensor, "b 3 t h w"], target: Float[Tensor, "b 3 t h w"]) -> Float[Tensor, ""]:
    """Charbonnier error of horizontal and vertical differences: edges count, brightness does not."""
    horizontal = charbonnier(predicted.diff(dim=-1), target.diff(dim=-1))
    return horizontal + charbonnier(predicted.diff(dim=-2), target.diff(dim=-2))


def frame_difference_loss(
    predicted: Float[Tensor, "b 3 t h w"], target: Float[Tensor, "b 3 t h w"]
) -> Float[Tensor, ""]:
    """Charbonnier error of differences between neighbouring frames: flicker counts, motion does not."""
    if predicted.shape[2] == 1:
        return torch.zeros((), device=predicted.device)
    return charbonnier(predicted.diff(dim=2), target.diff(dim=2))


def warped_difference_loss(
    predicted: Float[Tensor, "b 3 t h w"], target: Float[Tensor, "b 3 t h w"], motion: Motion, eps: float = 1e-3
) -> Float[Tensor, ""]:
    """Charbonnier error of differences along the target's motion ("b t-1 h w"): points must change as the target's do.

    The difference of a clip is frame t minus frame t+1 warped back along the flow. Points that are occluded or leave
    the frame are ignored; if none remain, the loss is 0. This is the warping loss of Lai et al. 2018 (Learning Blind
    Video Temporal Consistency), except that the target's own differences are subtracted. They come from lighting
    changes and interpolation blur, and would otherwise reward blurred predictions.
    """
    b, _, t, h, w = predicted.shape
    if motion.flow.shape != (b, t - 1, h, w, 2):
        raise UserError(
            f"motion of shape {tuple(motion.flow.shape)} does not match clips of shape {tuple(predicted.shape)}; "
            f"expected {(b, t - 1, h, w, 2)}"
        )
    if t == 1:
        return torch.zeros((), device=predicted.device)
    dtype = torch.promote_types(predicted.dtype, torch.float32)  # bfloat16 cannot address the pixels of a row
    error = predicted.to(dtype) - target.to(dtype)
    flow = rearrange(motion.flow, "b t h w xy -> (b t) h w xy").to(dtype)
    # Sampling is linear: the difference of the differences is the difference of the error.
    next_error = sample_along_flow(rearrange(error[:, :, 1:], "b c t h w -> (b t) c h w"), flow)
    change = rearrange(error[:, :, :-1], "b c t h w -> (b t) c h w") - next_error
    valid = (rearrange(motion.visible, "b t h w -> (b t) h w") & _ends_inside_frame(flow))[:, None].expand_as(change)
    return ((change.square() + eps * eps).sqrt() * valid).sum() / valid.sum().clamp(min=1)


def _ends_inside_frame(flow: Float[Tensor, "n h w 2"]) -> Bool[Tensor, "n h w"]:
    """Return which points end between the outermost pixel centres."""
    h, w = flow.shape[1:3]
    x = flow[..., 0] + torch.arange(w, dtype=flow.dtype, device=flow.device)
    y = flow[..., 1] + torch.arange(h, dtype=flow.dtype, device=flow.device)[:, None]
    return (x >= 0) & (x <= w - 1) & (y >= 0) & (y <= h - 1)


PIXEL_LOSSES = {"pixel": charbonnier, "gradient": gradient_loss, "frames": frame_difference_loss}


class Objective(nn.Module):
    """The losses of a stage.

    `latent`: squared error of latents, or, with the small VAE, Charbonnier error of their pixels. `pixel`, `gradient`,
    `frames`: Charbonnier errors of pixels, of their spatial differences and of differences between neighbouring frames.
    `warped`: that of differences along the motion of the clean clip. `perceptual`: distance of features.
    """

    def __init__(
        self, model: Oasis, stage: Stage, features: Features | None = None, encoder: WanEncoder | None = None
    ) -> None:
        super().__init__()
        if "perceptual" in stage.losses and features is None:
            raise UserError(f"stage {stage.name}: the loss 'perceptual' needs a feature network (--features)")
        if stage.trains != "transformer" and isinstance(model.vae, WanDecoder):
            raise UserError(
                f"stage {stage.name} trains {stage.trains!r}, but the pretrained decoder of {model.config.name} is "
                "frozen; set 'trains' to transformer"
            )
        self.model, self.stage = model, stage
        self.features, self.encoder = features, encoder
        model.requires_grad_(False)
        for part in self.trained_parts().values():
            part.requires_grad_(True)

    def trained_parts(self) -> dict[str, nn.Module]:
        """Return the parts that learn, by name."""
        transformer: dict[str, nn.Module] = {"dit": self.model.dit, "prompt": nn.ParameterList([self.model.prompt])}
        decoder: dict[str, nn.Module] = {"vae": self.model.vae}
        return {"decoder": decoder, "transformer": transformer, "all": transformer | decoder}[self.stage.trains]

    def forward(self, batch: Batch, seeds: Sequence[int]) -> dict[str, Float[Tensor, ""]]:
        """Return the unweighted losses of a batch; `seeds`: one per crop, for its noise."""
        losses = self.stage.losses
        if self.stage.trains == "decoder":
            values: dict[str, Tensor] = {}
            assert not isinstance(self.model.vae, WanDecoder)  # checked in __init__
            decoded = self.model.vae.decode(self._add_noise(self._target_latents(batch), seeds), batch.lq)
        else:
            latents = self.model.latents(batch.lq)
            values = self._latent_losses(latents, batch) if "latent" in losses else {}
            if not self.stage.compares_pixels:
                return values
            decoded = self.model.decode(latents, batch.lq)
        with torch.autocast(batch.lq.device.type, enabled=False):
            decoded = decoded.float()
            values |= {name: loss(decoded, batch.clean) for name, loss in PIXEL_LOSSES.items() if name in losses}
            if "warped" in losses:
                assert batch.flow is not None and batch.visible is not None  # run.py rejects crops without motion
                values["warped"] = warped_difference_loss(decoded, batch.clean, Motion(batch.flow, batch.visible))
            if "perceptual" in losses:
                assert self.features is not None
                values["perceptual"] = perceptual_loss(self.features, decoded, batch.clean)
        return values

    def weighted_sum(self, losses: dict[str, Tensor]) -> Float[Tensor, ""]:
        """Return the weighted sum of the losses."""
        return torch.stack([weight * losses[name] for name, weight in self.stage.losses.items()]).sum()

    def _latent_losses(self, latents: Float[Tensor, "b c t h w"], batch: Batch) -> dict[str, Tensor]:
        """Return the loss of latents and, beside a linear skip, the share of its error that the transformer removes."""
        target = self._target_latents(batch)
        with torch.autocast(batch.lq.device.type, enabled=False):
            latents = latents.float()
            skip, vae = self.model.skip, self.model.vae
            if not isinstance(vae, SmallVAE) or skip is None:
                loss = latent_loss(latents, target, torch.ones_like(target[0, :, 0, 0, 0]))
                if skip is None:
                    return {"latent": loss}
                with torch.no_grad():
                    linear = (skip.estimate(unshuffle(batch.lq, self.model.scale)) - target).square().mean()
                return {"latent": loss, "explained": 1 - loss.detach() / linear}
            weight = vae.std.square()  # these latents are coordinates of pixels on orthogonal axes
            with torch.no_grad():
                linear = latent_loss(skip(unshuffle(batch.lq, self.model.config.scale)), target, weight)
                explained = 1 - latent_loss(latents, target, weight) / linear
            std = vae.std[:, None, None, None]
            loss = charbonnier(latents * std, target * std)
            return {"latent": loss, "explained": explained}

    @torch.no_grad()
    def _target_latents(self, batch: Batch) -> Float[Tensor, "b c t h w"]:
        if batch.latents is not None:
            return batch.latents
        encoder = self.model.vae if isinstance(self.model.vae, SmallVAE) else self.encoder
        if encoder is None:
            raise UserError(
                f"{self.model.config.name} has no encoder: the loss 'latent' and decoder training need --encoder, or "
                "shards with latents (oasis shards --encoder)"
            )
        if isinstance(encoder, WanEncoder):  # in the precision of the run: it costs more than the rest of a step
            return encoder.encode(batch.clean).float()
        with torch.autocast(batch.lq.device.type, enabled=False):
            return encoder.encode(batch.clean)

    def _add_noise(self, latents: Float[Tensor, "b c t h w"], seeds: Sequence[int]) -> Float[Tensor, "b c t h w"]:
        fields = [torch.randn(latents.shape[1:], generator=torch.Generator().manual_seed(seed)) for seed in seeds]
        return latents + LATENT_NOISE * torch.stack(fields).to(latents)
