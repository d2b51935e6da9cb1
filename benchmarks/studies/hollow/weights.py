"""Write hollow weights for a method: zeros with the shapes of the published ones, which take almost no disk space.

Run it in the method's clone, with its Python: python weights.py METHOD FOLDER
"""

import argparse
import json
import shutil
import sys
from importlib import import_module
from pathlib import Path
from unittest import mock

import torch
from hollow_files import hub_snapshot, save_index, save_pickle, save_safetensors

COGVIDEOX_1_5 = {
    "num_attention_heads": 48,
    "num_layers": 42,
    "patch_size_t": 2,
    "patch_bias": False,
    "sample_frames": 81,
    "sample_height": 96,
    "sample_width": 170,
    "use_rotary_positional_embeddings": True,
}
T5_XXL = {"d_model": 4096, "d_ff": 10240, "num_layers": 24, "num_heads": 64, "feed_forward_proj": "gated-gelu"}
WAN_1_3B = {"dim": 1536, "ffn_dim": 8960, "num_heads": 12, "num_layers": 30, "freq_dim": 256, "text_dim": 4096}
OPEN_CLIP_H = {"hidden_size": 1024, "intermediate_size": 4096, "num_hidden_layers": 23, "num_attention_heads": 16}
SVD_VAE = {
    "down_block_types": ["DownEncoderBlock2D"] * 4,
    "block_out_channels": [128, 256, 512, 512],
    "layers_per_block": 2,
    "sample_size": 768,
}
X4_UPSCALER = {
    "in_channels": 7,
    "block_out_channels": [256, 512, 512, 1024],
    "down_block_types": ["DownBlock2D"] + ["CrossAttnDownBlock2D"] * 3,
    "only_cross_attention": [True, True, True, False],
    "cross_attention_dim": 1024,
    "use_linear_projection": True,
}
"""What the UNet of Stable Diffusion's x4 upscaler shares with its ControlNet."""
TINY_X4_VAE = {
    "encoder_block_out_channels": [64] * 3,
    "decoder_block_out_channels": [64] * 3,
    "num_encoder_blocks": [1, 3, 3],
    "num_decoder_blocks": [3, 3, 1],
}


def dove(folder: Path) -> None:
    diffusers = import_module("diffusers")
    transformers = import_module("transformers")
    with torch.device("meta"):
        networks = {
            "vae": diffusers.AutoencoderKLCogVideoX(scaling_factor=0.7, invert_scale_latents=True),
            "transformer": diffusers.CogVideoXTransformer3DModel(**COGVIDEOX_1_5),
        }
        encoder = transformers.T5EncoderModel(transformers.T5Config(**T5_XXL))
    for name, network in networks.items():
        network.save_config(folder / name)
        save_safetensors(network, folder / name / "diffusion_pytorch_model.safetensors")
    encoder.config.save_pretrained(folder / "text_encoder")
    save_safetensors(encoder, folder / "text_encoder" / "model.safetensors")
    others = {"tokenizer": transformers.ByT5Tokenizer(), "scheduler": diffusers.CogVideoXDPMScheduler()}
    for name, part in others.items():
        part.save_pretrained(folder / name)
    save_index(folder, "CogVideoXPipeline", text_encoder=encoder, **networks, **others)


def seedvr2(folder: Path) -> None:
    """The published transformer is in float32, which the script keeps."""
    sys.modules["flash_attn"] = mock.Mock(__spec__=mock.Mock())
    configs = import_module("common.config")
    config = configs.load_config("configs_3b/main.yaml")
    with torch.device("meta"):
        save_pickle(configs.create_object(config.dit.model), folder / "seedvr2_ema_3b.pth")
        save_pickle(configs.create_object(config.vae.model), folder / "ema_vae.pth")


def flashvsr(folder: Path) -> None:
    sys.modules["block_sparse_attn"] = mock.Mock()
    sys.path.insert(0, "examples/WanVSR")
    wan = import_module("diffsynth.models.wan_video_dit").WanModel
    with torch.device("meta"):
        transformer = wan(**WAN_1_3B, in_dim=16, out_dim=16, patch_size=(1, 2, 2), eps=1e-6)
        projection = import_module("utils.utils").Buffer_LQ4x_Proj(in_dim=3, out_dim=1536, layer_num=1)
    decoder = import_module("utils.TCDecoder").build_tcdecoder(device="cpu", new_latent_channels=784)
    save_safetensors(transformer, folder / "diffusion_pytorch_model_streaming_dmd.safetensors")
    save_pickle(projection, folder / "LQ_proj_in.ckpt")
    save_pickle(decoder, folder / "TCDecoder.ckpt")


def upscale_a_video(folder: Path) -> None:
    """The text encoder and the schedulers are assumed to be those of Stable Diffusion's x4 upscaler."""
    diffusers = import_module("diffusers")
    transformers = import_module("transformers")
    classes = {
        "unet/unet_video": import_module("models_video.unet_video").UNetVideoModel,
        "vae/vae_3d": import_module("models_video.autoencoder_kl_cond_video").AutoencoderKLVideo,
    }
    for name, kind in classes.items():
        config = f"configs/{Path(name).name}_config.json"
        with torch.device("meta"):
            save_pickle(kind.from_config(kind.load_config(config)), folder / f"{name}.bin")
        shutil.copy(config, folder / f"{name}_config.json")
    raft = import_module("models_video.RAFT.raft").RAFT(argparse.Namespace(small=False))
    save_pickle(raft, folder / "propagator" / "raft-things.pth", prefix="module.")
    with torch.device("meta"):
        encoder = transformers.CLIPTextModel(transformers.CLIPTextConfig(**OPEN_CLIP_H))
    save_pickle(encoder, folder / "text_encoder" / "pytorch_model.bin")
    encoder.config.save_pretrained(folder / "text_encoder")
    diffusers.DDIMScheduler(prediction_type="v_prediction", clip_sample=False).save_config(folder / "scheduler")
    tokenizer = transformers.ByT5Tokenizer(model_max_length=77)
    others = {"tokenizer": tokenizer, "low_res_scheduler": diffusers.DDPMScheduler()}
    for name, part in others.items():
        part.save_pretrained(folder / name)
    save_index(folder, "VideoUpscalePipeline", text_encoder=encoder, **others)


def seedvr2_comfyui(folder: Path) -> None:
    """For `--model_dir`. The script downloads a file again if its hash is wrong, unless it has noted it as checked."""
    configs = import_module("src.common.config")
    config = configs.load_config("configs_3b/main.yaml")
    vae_config = configs.load_config("src/models/video_vae_v3/s8_c16_t4_inflation_sd3.yaml")
    with torch.device("meta"):
        transformer = configs.create_object(config.dit.model)
        vae = configs.create_object(import_module("omegaconf").OmegaConf.merge(config.vae.model, vae_config))
    save_safetensors(transformer, folder / "seedvr2_ema_3b_fp8_e4m3fn.safetensors", "float8_e4m3fn")
    save_safetensors(transformer, folder / "seedvr2_ema_3b_fp16.safetensors", "float16")
    save_safetensors(vae, folder / "ema_vae_fp16.safetensors", "float16")
    checked = {path.name: {"size": path.stat().st_size, "mtime": path.stat().st_mtime} for path in folder.iterdir()}
    (folder / ".validation_cache.json").write_text(json.dumps(checked), encoding="utf-8")


def star(folder: Path) -> None:
    """The script needs HF_HOME=FOLDER and HF_HUB_OFFLINE=1 to find its text encoder and its autoencoder."""
    open_clip = import_module("open_clip")
    unet = import_module("video_to_video.modules").ControlledV2VUNet
    autoencoder = import_module("diffusers").AutoencoderKLTemporalDecoder
    with torch.device("meta"):
        save_pickle(unet(), folder / "model.pt")
        clip = open_clip.CLIP(**open_clip.get_model_config("ViT-H-14"))
        vae = autoencoder(**SVD_VAE)
    save_pickle(clip, hub_snapshot(folder, "laion/CLIP-ViT-H-14-laion2B-s32B-b79K") / "open_clip_pytorch_model.bin")
    place = hub_snapshot(folder, "stabilityai/stable-video-diffusion-img2vid") / "vae"
    vae.save_config(place)
    save_safetensors(vae, place / "diffusion_pytorch_model.fp16.safetensors", "float16")


def stream_diffvsr(folder: Path) -> None:
    """For `--model_id`, with TORCH_HOME=FOLDER for RAFT.

    The repository has no configurations. We assume the x4 upscaler without its noise level, the ControlNet of
    StableVSR, and the default autoencoder less one stage, which makes the latents as large as the input.
    """
    diffusers = import_module("diffusers")
    transformers = import_module("transformers")
    flow = import_module("torchvision.models.optical_flow")
    autoencoder = import_module("temporal_autoencoder.autoencoder_tiny").TemporalAutoencoderTiny
    up_blocks = ["CrossAttnUpBlock2D"] * 3 + ["UpBlock2D"]
    with torch.device("meta"):
        networks = {
            "unet": diffusers.UNet2DConditionModel(**X4_UPSCALER, up_block_types=up_blocks, sample_size=128),
            "controlnet": diffusers.ControlNetModel(**X4_UPSCALER, conditioning_embedding_out_channels=[64, 128, 256]),
            "vae": autoencoder(**TINY_X4_VAE),
        }
        encoder = transformers.CLIPTextModel(transformers.CLIPTextConfig(**OPEN_CLIP_H, hidden_act="gelu"))
    for name, network in networks.items():
        network.save_config(folder / name)
        save_safetensors(network, folder / name / "diffusion_pytorch_model.safetensors", "float32")
    encoder.config.save_pretrained(folder / "text_encoder")
    save_safetensors(encoder, folder / "text_encoder" / "model.safetensors", "float32")
    save_pickle(flow.raft_large(), folder / "hub" / "checkpoints" / Path(flow.Raft_Large_Weights.DEFAULT.url).name)
    others = {
        "tokenizer": transformers.ByT5Tokenizer(model_max_length=77),
        "scheduler": diffusers.DDIMScheduler(prediction_type="v_prediction", clip_sample=False),
    }
    for name, part in others.items():
        part.save_pretrained(folder / name)
    # The script passes its own autoencoder, but the index must name a class that diffusers can find.
    listed = networks | {"vae": diffusers.AutoencoderTiny(), "safety_checker": None, "feature_extractor": None}
    save_index(folder, "StreamDiffVSRPipeline", text_encoder=encoder, **listed, **others)


def real_esrgan(folder: Path) -> None:
    """The default networks of its scripts for images and for video, which look for them in `weights/`."""
    large = import_module("basicsr.archs.rrdbnet_arch").RRDBNet(num_in_ch=3, num_out_ch=3)
    small = import_module("realesrgan.archs.srvgg_arch").SRVGGNetCompact()
    save_pickle(large, folder / "RealESRGAN_x4plus.pth", key="params_ema")
    save_pickle(small, folder / "realesr-animevideov3.pth", key="params")


def wan(folder: Path) -> None:
    """Wan2.1-T2V-1.3B, for the `--ckpt_dir` of generate.py."""
    with mock.patch("torch.cuda.current_device"):  # a default argument calls it
        modules = import_module("wan.modules")
    with torch.device("meta"):
        transformer = modules.WanModel(**WAN_1_3B)
        vae = modules.vae.WanVAE_(dim=96, z_dim=16, temperal_downsample=[False, True, True])
    encoder = modules.t5.umt5_xxl(encoder_only=True, dtype=torch.bfloat16, device="meta")
    transformer.save_config(folder)
    save_safetensors(transformer, folder / "diffusion_pytorch_model.safetensors", "float32")
    save_pickle(encoder, folder / "models_t5_umt5-xxl-enc-bf16.pth")
    # The script assigns these tensors to its model, so each needs its own memory.
    torch.save({name: torch.zeros(x.shape) for name, x in vae.state_dict().items()}, folder / "Wan2.1_VAE.pth")
    import_module("transformers").ByT5Tokenizer().save_pretrained(folder / "google" / "umt5-xxl")


WRITERS = {
    "dove": dove,
    "seedvr2": seedvr2,
    "seedvr2-comfyui": seedvr2_comfyui,
    "flashvsr": flashvsr,
    "upscale-a-video": upscale_a_video,
    "star": star,
    "stream-diffvsr": stream_diffvsr,
    "real-esrgan": real_esrgan,
    "wan": wan,
}

if __name__ == "__main__":
    sys.path.insert(0, ".")
    Path(sys.argv[2]).mkdir(parents=True)
    import_module("torch._dynamo")  # diffusers would import it on the meta device, where that fails
    WRITERS[sys.argv[1]](Path(sys.argv[2]))
