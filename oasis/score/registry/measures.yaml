# All metrics by family and protocol. Fields above `protocols` apply to the whole family.
# pyiqa's Y is luma of BT.601 in full range (.299, .587, .114), not MATLAB's; 0..255 it is rounded to whole grey levels. All are means over frames;
# frames are not cropped or resized, unless stated otherwise.
# `label`: the name that papers give the metric; `variant`: what its heading adds in brackets, so that no two protocols share one. Tables list metrics in the order of
# this file. `place`: the metric with the lowest one sorts the methods of a leaderboard.
# `module`: the module with its `make`, if that is not named after the family. `smallest`: the shortest side of frames, in pixels, that it can score.
# `usual`: the family's default protocol. Papers report PSNR and SSIM on luma for Vid4, UDM10, SPMCS and Vimeo-90K, and on RGB for REDS4 and diffusion models.
# `single_frames`: each frame is scored by itself, so that some may be left out.
# `rounds`: it is defined on 8-bit levels, so frames of more bits are rounded first.
# `bounds`: lowest and highest value by definition. `most`: the limit for a single frame in a clip's mean.
# `margin`: the difference of two means that still counts as the same; at most a fifth of that between upscalers with equal ratings by people (medians of
# benchmarks/studies/agree_with_people.py: PSNR 1.8 dB, SSIM .011, MS-SSIM .014, LPIPS .035, DISTS .030, MUSIQ 5.5); of colours a fifth of what can just be noticed.
# `spread`: by how much the difference of two variants, each against dense attention, varies between generated videos (standard deviation); medians over the
# three arms of sgl-project/sglang pull request 34578, 15 prompts, computed from its means and t.

psnr:
  label: PSNR
  place: 3
  module: pixel
  single_frames: true
  margin: 0.1
  spread: 0.6
  unit: dB
  better: higher
  needs: reference
  bounds: [0.0, .inf]
  most: 60.0  # as in libvmaf, for 8 bits: without it one black frame in both clips makes a mean infinite, and one that is off by a level decides it
  protocols:
    rgb:
      variant: RGB
      what: RGB 0..255, all channels in one error
      source: XPixelGroup/BasicSR@8d56e3a metrics/psnr_ssim.py, open-mmlab/mmagic@0a560bb
    y:
      variant: "Y"
      usual: true
      what: BT.601 luma in limited range, 16..235, not rounded, against a peak of 255
      source: XPixelGroup/BasicSR@8d56e3a metrics/psnr_ssim.py, open-mmlab/mmagic@0a560bb
    y-rounded:
      variant: rounded Y
      rounds: true
      what: BT.601 luma in limited range, rounded to integers, against a peak of 255
      source: psychopa4/PFNL@b575497 (MATLAB's rgb2ycbcr on uint8)
    y-full:
      variant: full-range Y
      what: 'BT.601 luma in full range, 0..255, not rounded: psnr@y minus 1.322 dB'
      source: common in scripts; pyiqa's definition without its 1e-8
    pyiqa:
      variant: RGB, pyiqa
      what: 'RGB in [0, 1], 1e-8 added to the error: 80 dB for equal frames'
      source: chaofengc/IQA-PyTorch@01ae427 (pyiqa 0.1.16) `psnr`
      most: .inf
    pyiqa-y:
      variant: Y, pyiqa
      what: BT.601 luma in full range in [0, 1], 1e-8 added to the error
      source: chaofengc/IQA-PyTorch@01ae427 (pyiqa 0.1.16) `psnry`
      most: .inf
    dove-y:
      variant: Y, DOVE
      what: Y = .0625 + .257 R + .504 G + .098 B in [0, 1], 1e-8 added to the error
      source: zhengchen1999/DOVE@ad649cc --test_y_channel
      most: .inf
    y-bgr:
      variant: Y of BGR
      what: psnr@y with red and blue swapped, as when a script mistakes OpenCV's BGR for RGB
      source: a common mistake; mmagic@0a560bb with its default channel order on RGB
    grey:
      variant: grey
      rounds: true
      what: OpenCV's grey, which is luma of BT.601 in full range, rounded
      source: cv2.cvtColor to grey, then any PSNR with a peak of 255
    vsreval:
      variant: VSREval
      rounds: true
      what: psnr@pyiqa after a round trip through lossless 8-bit yuv444p, to which vsreval converts every other format
      source: vsreval 0.1.0 on images and RGB video
      most: .inf
    tecogan:
      variant: TecoGAN
      smallest: 48
      what: psnr@y on TecoGAN's crop, without its first and last two frames
      source: thunil/TecoGAN@bc747a4 metrics.py

ssim:
  label: SSIM
  place: 4
  module: pixel
  smallest: 11
  single_frames: true
  margin: 0.002
  spread: 0.036
  better: higher
  needs: reference
  bounds: [-1.0, 1.0]
  protocols:
    rgb:
      variant: RGB
      what: mean over R, G and B; Gaussian window 11, sigma 1.5, whole windows only
      source: XPixelGroup/BasicSR@8d56e3a metrics/psnr_ssim.py, open-mmlab/mmagic@0a560bb
    y:
      variant: "Y"
      usual: true
      what: BT.601 luma in limited range, not rounded; window as in ssim@rgb
      source: XPixelGroup/BasicSR@8d56e3a metrics/psnr_ssim.py, open-mmlab/mmagic@0a560bb
    pyiqa:
      variant: full-range Y
      rounds: true
      what: BT.601 luma in full range, rounded; window as in ssim@rgb, contrast clamped at 0
      source: chaofengc/IQA-PyTorch@01ae427 (pyiqa 0.1.16) `ssim`
    pyiqa-rgb:
      variant: RGB, pyiqa
      what: ssim@rgb with contrast clamped at 0
      source: chaofengc/IQA-PyTorch@01ae427 (pyiqa 0.1.16) `ssimc`
    y-bgr:
      variant: Y of BGR
      what: ssim@y with red and blue swapped, as when a script mistakes OpenCV's BGR for RGB
      source: a common mistake; mmagic@0a560bb with its default channel order on RGB
    dove-y:
      variant: Y, DOVE
      rounds: true
      what: pyiqa's SSIM of DOVE's Y, rounded
      source: zhengchen1999/DOVE@ad649cc --test_y_channel
    vsreval:
      variant: VSREval
      rounds: true
      what: ssim@pyiqa after a round trip through lossless 8-bit yuv444p, to which vsreval converts every other format
      source: vsreval 0.1.0 on images and RGB video
    skimage:
      variant: RGB, skimage
      what: "mean over R, G and B; scikit-image's defaults: flat window 7, sample variances, whole windows only"
      source: skimage.metrics.structural_similarity(one, two, channel_axis=2)
    skimage-grey:
      variant: grey, skimage
      rounds: true
      what: OpenCV's grey; window as in ssim@skimage
      source: skimage.metrics.structural_similarity of cv2.cvtColor to grey
    torchmetrics:
      variant: torchmetrics
      what: mean over R, G and B; Gaussian window 11, sigma 1.5, with reflection padding at the border
      source: torchmetrics 1.9 StructuralSimilarityIndexMeasure(data_range=1); StableVSR's eval.py
    pytorch-ssim:
      variant: pytorch-ssim
      what: mean over R, G and B; Gaussian window 11, sigma 1.5, with zero padding at the border
      source: Po-Hsun-Su/pytorch-ssim
    tecogan:
      variant: TecoGAN
      smallest: 48
      what: luma as in psnr@tecogan; flat window 7, range = that of the output's luma in the frame
      source: thunil/TecoGAN@bc747a4 metrics.py

ms_ssim:
  label: MS-SSIM
  rounds: true
  module: pixel
  smallest: 161
  single_frames: true
  margin: 0.002
  better: higher
  needs: reference
  bounds: [-1.0, 1.0]
  protocols:
    pyiqa:
      what: >-
        MS-SSIM of pyiqa's Y (rounded, 0..255): 5 scales, 11x11 Gaussian windows inside the frame, negative contrast terms set to 0; sides of at least 161 pixels.
        Our own code; equals pyiqa's within 1e-5, and piq's on even sizes
      source: pyiqa 0.1.16 with its default options; Wang et al. 2003
      version: 2

gmsd:
  label: GMSD
  rounds: true
  module: perceptual
  smallest: 4
  single_frames: true
  better: lower
  needs: reference
  licence: PolyForm-Noncommercial-1.0.0
  bounds: [0.0, 1.0]
  protocols:
    pyiqa:
      what: >-
        GMSD: standard deviation of the similarity of Prewitt gradients at half size, of pyiqa's Y (rounded, 0..255), T = 170. Equals a NumPy version of the paper
        within 1e-5 (halves are rounded to other grey levels)
      source: pyiqa 0.1.16 with its default options; Xue et al. 2014

fsim:
  label: FSIM
  module: perceptual
  smallest: 2
  single_frames: true
  better: higher
  needs: reference
  licence: PolyForm-Noncommercial-1.0.0
  bounds: [0.0, 1.0]
  protocols:
    pyiqa:
      what: >-
        FSIMc: phase congruency, Scharr gradients and the I and Q of YIQ, 0..255, not rounded; averaged down by the shorter side / 256 first. Equals piq's, whose code
        is related
      source: pyiqa 0.1.16 with its default options; Zhang et al. 2011

vif:
  label: VIF
  rounds: true
  module: perceptual
  smallest: 65
  single_frames: true
  better: higher
  needs: reference
  licence: PolyForm-Noncommercial-1.0.0
  protocols:
    pyiqa:
      what: >-
        VIF in the wavelet domain (steerable pyramid, 8 subbands, 3x3 blocks) of pyiqa's Y (rounded, 0..255); above 1 where contrast was added, and 0 where the
        reference frame is flat, though nothing was lost. Not VIFp; equals a NumPy version of the paper within 1e-4; undefined for some
        smooth frames, which are left out
      source: pyiqa 0.1.16 with its default options; Sheikh and Bovik 2006

nlpd:
  label: NLPD
  module: perceptual
  smallest: 2
  single_frames: true
  better: lower
  needs: reference
  licence: PolyForm-Noncommercial-1.0.0
  bounds: [0.0, .inf]
  protocols:
    pyiqa:
      what: >-
        NLPD: distance of normalised Laplacian pyramids of 6 levels, of pyiqa's Y in [0, 1], not rounded and without the paper's gamma; mean over levels of the
        root of the mean square. Equals a NumPy version of the authors' pyramid within 1e-6
      source: pyiqa 0.1.16 with its default options; Laparra et al. 2016

lpips:
  label: LPIPS
  place: 1
  module: perceptual
  smallest: 31
  single_frames: true
  margin: 0.005
  spread: 0.028
  better: lower
  needs: reference
  licence: BSD-2-Clause (lpips), BSD-3-Clause (trunk)
  bounds: [0.0, .inf]
  protocols:
    alex:
      usual: true
      what: "LPIPS v0.1 with AlexNet: RGB mapped to [-1, 1], full size, spatial mean; the same as pyiqa's lpips"
      source: lpips 0.1.4; Zhang et al. 2018
      weights: [alexnet]
      example:
        value: 0.115676
        source: lpips 0.1.4
    vgg:
      variant: VGG
      what: "LPIPS v0.1 with VGG-16: RGB mapped to [-1, 1], full size, spatial mean; the same as pyiqa's lpips-vgg; 5.8 GiB at 1080p"
      source: lpips 0.1.4; Zhang et al. 2018
      weights: [vgg16]
      example:
        value: 0.242662
        source: lpips 0.1.4
    tecogan:
      variant: TecoGAN
      smallest: 48
      what: lpips@alex of TecoGAN's centre crop to multiples of 32, without the first and last 2 frames
      source: thunil/TecoGAN@bc747a4 metrics.py
      weights: [alexnet]

dists:
  label: DISTS
  place: 2
  module: perceptual
  smallest: 16
  single_frames: true
  margin: 0.005
  better: lower
  needs: reference
  licence: PolyForm-Noncommercial-1.0.0
  protocols:
    pyiqa:
      what: >-
        DISTS: RGB in [0, 1], full size; its authors advise resizing the shorter side to 256 first, which neither pyiqa nor most papers do; 3.8 GiB at 1080p
      source: pyiqa 0.1.16 with its default options; Ding et al. 2020
      weights: [dists, vgg16]
      example:
        value: 0.262778
        source: dingkeyan93/DISTS

clipiqa:
  label: CLIP-IQA
  module: perceptual
  smallest: 32
  single_frames: true
  better: higher
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  bounds: [0.0, 1.0]
  protocols:
    dove:
      rounds: true
      what: >-
        clipiqa@pyiqa after a round trip through lossless 8-bit yuv444p video, which is what DOVE and VSREval score. Use it to compare with their tables
      source: zhengchen1999/DOVE@ad649cc inference_script.py and eval_metrics.py; vsreval 0.1.0
      weights: [clipiqa]
    pyiqa:
      variant: RGB
      usual: true
      what: >-
        CLIP-IQA of the RGB frames as they are: CLIP RN50 without positional embeddings at full resolution, mean over 5 prompt pairs (the paper has 1), 0..1.
        It depends on the resolution and on the file format: rounding to yuv444p can halve the score of smooth frames (see clipiqa@dove). Differs from pyiqa before March 2023
      source: pyiqa 0.1.16 with its default options; Wang et al. 2023
      weights: [clipiqa]
      example:
        value: 0.4801
        source: openai-clip 1.0.1 without positions, OpenAI's RN50

musiq:
  label: MUSIQ
  place: 6
  module: perceptual
  smallest: 32
  single_frames: true
  better: higher
  margin: 1.0
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  protocols:
    pyiqa:
      what: >-
        MUSIQ trained on KonIQ-10k, about 0..100: all 32x32 patches of the full size and of copies with a longer side of 384 and 224 (bicubic). Equals a plain version
        of the paper within 1e-4, on random weights; not compared with published values: the weights were not available
      source: pyiqa 0.1.16 with its default options; Ke et al. 2021
      weights: [musiq_koniq]
      example:
        value: 75.332
        within: 1.5  # pyiqa states 2 % between its port and the official code
        address: https://github.com/chaofengc/IQA-PyTorch/raw/01ae427f9afd66842031d3a7cb694dcad5b5cbb8/ResultsCalibra/dist_dir/I04.bmp
        sha256: f3d685983aacd76b2c131579ea60cee345205a1169a4bd2ff5f3039ecf81729e
        source: google-research/musiq, as pyiqa's ResultsCalibra.md reports it

maniqa:
  label: MANIQA
  module: perceptual
  smallest: 32
  single_frames: true
  better: higher
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  protocols:
    pyiqa:
      what: >-
        MANIQA trained on KonIQ-10k, about 0..1: 20 crops of 224x224 from a regular 5x5 grid without its last row (frames below 225 are enlarged). Equals a plain
        version of the paper on a crop, on random weights; not compared with published values: the weights were not available
      source: pyiqa 0.1.16 with its default options (KonIQ-10k, scale 0.8); Yang et al. 2022
      weights: [maniqa_koniq]

niqe:
  label: NIQE
  place: 7
  rounds: true
  module: perceptual
  smallest: 96
  single_frames: true
  better: lower
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  cpu_only: true
  protocols:
    pyiqa:
      usual: true
      what: >-
        NIQE of pyiqa's Y (rounded, 0..255): blocks of 96x96, scales 1 and 1/2, no border crop, LIVE's pristine parameters; up to 0.2 from niqe@basicsr
      source: pyiqa 0.1.16 with its default options; Mittal et al. 2013
      weights: [niqe]
      example:
        value: 3.6549
        within: 0.05  # pyiqa's port is this close to the MATLAB code on lightly distorted images
        address: https://github.com/chaofengc/IQA-PyTorch/raw/01ae427f9afd66842031d3a7cb694dcad5b5cbb8/ResultsCalibra/dist_dir/I04.bmp
        sha256: f3d685983aacd76b2c131579ea60cee345205a1169a4bd2ff5f3039ecf81729e
        source: LIVE's MATLAB code, as reported in pyiqa's ResultsCalibra.md
    basicsr:
      variant: BasicSR
      what: >-
        NIQE of BT.601 luma in limited range (rounded), BasicSR's parameters, no border crop: BasicSR's number within 1e-5, run by pyiqa's code; near MATLAB's but
        not equal
      source: BasicSR 8d56e3a metrics/niqe.py with crop_border 0, convert_to y
      weights: [niqe_basicsr]

brisque:
  label: BRISQUE
  rounds: true
  module: perceptual
  smallest: 16
  single_frames: true
  better: lower
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  cpu_only: true
  protocols:
    pyiqa:
      usual: true
      what: "BRISQUE of pyiqa's Y (rounded, 0..255): 36 statistics at scales 1 and 1/2, LIVE's support vectors; 0..100 and beyond"
      source: pyiqa 0.1.16 with its default options; Mittal et al. 2012
      weights: [brisque]
    imquality:
      variant: imquality
      what: >-
        BRISQUE with the regression of the package imquality on pyiqa's statistics of pyiqa's Y (rounded, 0..255): a different model from brisque@pyiqa, not comparable
        with it, nor equal to imquality's own number, whose statistics differ
      source: ocampor/image-quality@faf6a94; pyiqa 0.1.16
      weights: [brisque_imquality]

nrqm:
  label: NRQM
  rounds: true
  module: perceptual
  smallest: 45
  single_frames: true
  better: higher
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  cpu_only: true
  protocols:
    pyiqa:
      what: >-
        NRQM (Ma et al.) of pyiqa's Y (rounded, 0..255), about 0..10, no border crop; a minute and 3 GiB for a frame of 960x540. Not compared with MATLAB's, nor
        its statistics with a second implementation: neither was available
      source: pyiqa 0.1.16 with its default options; Ma et al. 2017
      weights: [nrqm]

pi:
  label: PI
  rounds: true
  module: perceptual
  smallest: 104
  single_frames: true
  better: lower
  needs: nothing
  licence: PolyForm-Noncommercial-1.0.0
  cpu_only: true
  protocols:
    pyiqa:
      what: >-
        PI = ((10 - NRQM) + NIQE) / 2, both of BT.601 luma in limited range (rounded) with 4 pixels cropped from every border, unlike nrqm@pyiqa and
        niqe@pyiqa
      source: pyiqa 0.1.16 with its default options; Blau et al. 2018
      weights: [nrqm, niqe]

vmaf:
  label: VMAF
  rounds: true
  smallest: 33
  better: higher
  needs: reference
  licence: BSD-2-Clause-Patent (libvmaf), GPL or LGPL (ffmpeg)
  bounds: [0.0, 100.0]
  cpu_only: true
  protocols:
    v0.6.1:
      what: >-
        VMAF by libvmaf in ffmpeg, model vmaf_v0.6.1 (1080p at three screen heights), 0..100, arithmetic mean; of BT.709 luma in limited range, rounded, which is
        all that VMAF sees; equal frames without motion score 97.4
      source: Netflix/vmaf, model vmaf_v0.6.1

dover:
  label: DOVER
  place: 9
  rounds: true
  smallest: 32
  better: higher
  needs: nothing
  source: VQAssessment/DOVER@f1ddc96, dover.yml val-l1080p, evaluate_a_set_of_videos.py
  licence: S-Lab-1.0, non-commercial (weights)
  weights: [dover]
  version: 2
  bounds: [0.0, 1.0]
  protocols:
    fused:
      usual: true
      what: >-
        sigmoid of 0.6104 technical + 0.3896 aesthetic, each standardised: as reported by STAR. 0..1, mean over 5 draws of frames and fragments seeded by the clip's
        name; resized without antialias, as with the pinned torch 1.13
      example:
        # The README gives z-scores of this clip against five datasets. With the means and deviations of
        # dover_predictions/val-*.pkl all five lead to the raw scores -0.0788 (technical) and 0.1483 (aesthetic).
        value: 0.693
        within: 0.05  # each run of the official code draws other fragments
        address: https://github.com/VQAssessment/DOVER/raw/f1ddc96215bc7fbcf8f315c65d47905f339c3419/demo/17734.mp4
        sha256: ce7adeb7660fca06ca3510534e6d2b83b33bd6cf96be5b154092bcc925d43581
        source: VQAssessment/DOVER, demo/17734.mp4
    technical:
      variant: technical
      what: >-
        sigmoid of the standardised technical branch: times 100, as reported by SeedVR2 and FlashVSR. 0..1, mean over 5 draws of frames and fragments seeded by the
        clip's name; resized without antialias, as with the pinned torch 1.13
      example:
        value: 0.071
        within: 0.03  # each run of the official code draws other fragments
        address: https://github.com/VQAssessment/DOVER/raw/f1ddc96215bc7fbcf8f315c65d47905f339c3419/demo/17734.mp4
        sha256: ce7adeb7660fca06ca3510534e6d2b83b33bd6cf96be5b154092bcc925d43581
        source: VQAssessment/DOVER, demo/17734.mp4
    aesthetic:
      variant: aesthetic
      what: >-
        sigmoid of the standardised aesthetic branch, which below 32 frames sees only the first. 0..1, mean over 5 draws of frames and fragments seeded by the clip's
        name; resized without antialias, as with the pinned torch 1.13
      example:
        value: 0.998
        within: 0.02  # each run of the official code draws other fragments
        address: https://github.com/VQAssessment/DOVER/raw/f1ddc96215bc7fbcf8f315c65d47905f339c3419/demo/17734.mp4
        sha256: ce7adeb7660fca06ca3510534e6d2b83b33bd6cf96be5b154092bcc925d43581
        source: VQAssessment/DOVER, demo/17734.mp4
    dove-released:
      variant: one draw
      what: dover@fused with one draw of frames and fragments, from seed 0 for every clip, as in DOVE's released code and VSREval
      source: zhengchen1999/DOVE@1a499a84 metrics/video.py; vsreval 0.1.0

fastervqa:
  label: FasterVQA
  place: 8
  rounds: true
  module: dover
  smallest: 32
  better: higher
  needs: nothing
  licence: S-Lab-1.0, non-commercial (weights)
  weights: [fastervqa]
  bounds: [0.0, 1.0]
  protocols:
    official:
      what: >-
        FasterVQA: fragments of 32 consecutive frames from the middle, 0..1, mean over 5 draws of fragments seeded by the clip's name. Equals the official network on
        random weights; not compared with published values: the weights were not available
      source: VQAssessment/FAST-VQA-and-FasterVQA@8db452e, vqa.py -m FasterVQA

ewarp:
  label: Warping error
  module: warping
  unit: x1e-3
  better: lower
  bounds: [0.0, .inf]
  protocols:
    lai-full-occ-x1000:
      variant: RAFT, GT flow
      smallest: 128
      needs: reference
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the reference by RAFT-large of torchvision, 20 updates (the original: FlowNet2, of the unprocessed input);
        blur lowers it, so read it together with sharpness@laplacian
      source: Lai et al. 2018, phoenix104104/fast_blind_video_consistency@bce0c7e
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_large_torchvision]
    lai-output-full-occ-x1000:
      variant: RAFT
      smallest: 128
      needs: nothing
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the output by RAFT-large of torchvision, 20 updates; blur lowers it, so read it together with sharpness@laplacian
      source: Lai et al. 2018, phoenix104104/fast_blind_video_consistency@bce0c7e, with the flow of the output
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_large_torchvision]
    dove-half-occ-x1000:
      variant: RAFT, half size
      smallest: 256
      needs: nothing
      what: >-
        squared error summed over RGB 0..1 of frame t+1 warped to t against t, half size, padded to multiples of 8 by repetition and the padding scored, without
        occluded pixels and motion boundaries; the pair across a scene cut counts, as in the source; flow of the output by RAFT-large of torchvision, 20 updates
        (the original: RAFT-things), which sees [-1, 1] as it should; blur lowers it, so read it together with sharpness@laplacian
      source: evalcrafter/EvalCrafter@1275bda; used by STAR, inferred for the papers of DOVE and OASIS
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_large_torchvision]
    dove-exact-half-occ-x1000:
      label: E*warp
      variant: EvalCrafter
      smallest: 256
      needs: nothing
      what: >-
        squared error summed over RGB 0..1 of frame t+1 warped to t against t, half size, padded to multiples of 8 by repetition and the padding scored, without
        occluded pixels and motion boundaries; the pair across a scene cut counts, as in the source; flow of the output by RAFT-things, 20 updates, with the source's
        double division by 255, so that it sees [-1, -0.992]; blur lowers it, so read it together with sharpness@laplacian
      source: evalcrafter/EvalCrafter@1275bda; used by STAR, inferred for the papers of DOVE and OASIS
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_things_official]
    dove-released-half-occ-x1000:
      label: E*warp
      smallest: 256
      needs: nothing
      what: >-
        squared error summed over RGB 0..1 of frame t+1 warped to t against t, half size, padded to multiples of 8 by repetition and the padding scored, without
        occluded pixels and motion boundaries; the pair across a scene cut counts, as in the source; flow of the output by RAFT-things, 20 updates, given frames
        in 0..255; blur lowers it, so read it together with sharpness@laplacian
      source: zhengchen1999/DOVE@1a499a84 metrics/raft/ewarp.py; vsreval 0.1.0
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_things_official]
    dis-full-occ-x1000:
      cpu_only: true
      variant: GT flow
      smallest: 32
      needs: reference
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the reference by OpenCV's DIS, preset medium: finest scale 1, patches of 8 every 3 pixels, 25 gradient steps,
        5 variational iterations (alpha 20, delta 5, gamma 10), mean normalisation, spatial propagation; blur lowers it, so read it together with sharpness@laplacian
      source: Lai et al. 2018, phoenix104104/fast_blind_video_consistency@bce0c7e, with another flow
    dis-output-full-occ-x1000:
      cpu_only: true
      smallest: 32
      needs: nothing
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the output by OpenCV's DIS, preset medium: finest scale 1, patches of 8 every 3 pixels, 25 gradient steps,
        5 variational iterations (alpha 20, delta 5, gamma 10), mean normalisation, spatial propagation; blur lowers it, so read it together with sharpness@laplacian
      source: Lai et al. 2018, phoenix104104/fast_blind_video_consistency@bce0c7e, with another flow
    true-flow-x1000:
      cpu_only: true
      variant: true flow
      needs: true flow
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, by the exact flow of a rendered clip, without occluded pixels; pairs across
        a scene cut are left out; blur lowers it, so read it together with sharpness@laplacian
      source: ours

ewarp_excess:
  label: Excess warping error
  place: 5
  module: warping
  unit: x1e-3
  better: zero
  needs: reference
  source: ours
  protocols:
    lai-full-occ-x1000:
      variant: RAFT
      smallest: 128
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the reference by RAFT-large of torchvision, 20 updates (the original: FlowNet2, of the unprocessed input);
        minus that of the reference under the same flow and mask: a blurred video gets a negative value
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_large_torchvision]
    dis-full-occ-x1000:
      cpu_only: true
      smallest: 32
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, full size, without occluded pixels and motion boundaries; the pair across
        a scene cut counts, as in the source; flow of the reference by OpenCV's DIS, preset medium: finest scale 1, patches of 8 every 3 pixels, 25 gradient steps,
        5 variational iterations (alpha 20, delta 5, gamma 10), mean normalisation, spatial propagation; minus that of the reference under the same flow and mask:
        a blurred video gets a negative value
    true-flow-x1000:
      cpu_only: true
      variant: true flow
      what: >-
        mean squared error per channel, RGB 0..1, of frame t+1 warped to t against t, by the exact flow of a rendered clip, without occluded pixels; pairs across
        a scene cut are left out; minus that of the reference under the same flow and mask: a blurred video gets a negative value

tof:
  label: tOF
  module: temporal
  better: lower
  needs: reference
  bounds: [0.0, .inf]
  protocols:
    tecogan:
      cpu_only: true
      rounds: true
      smallest: 48
      unit: px
      what: >-
        mean length of the difference of the Farneback flows of output and reference (of grey; 0.5, 3, 15, 3, 5, 1.2, 0) from t-1 to t, full frames, flow cut to
        TecoGAN's centre; t from 3 to the last but two; not times 10
      source: thunil/TecoGAN@bc747a4 (metrics.py)
    farneback:
      cpu_only: true
      variant: all frames
      rounds: true
      smallest: 32
      unit: px
      what: as tof@tecogan, over all pairs and whole frames
      source: ours, after TecoGAN's
    stablevsr:
      variant: StableVSR
      smallest: 128
      unit: 0.1 px
      what: >-
        10 times the mean absolute difference, per component, of the flows of output and reference from t to t-1 by RAFT-large of torchvision, 12 updates; as in
        the source it sees [0, 1], not [-1, 1], and its batch norms take the statistics of each image, because the network is left in training mode there
      source: claudiom4sir/StableVSR@edced5e (eval.py)
      licence: Apache-2.0; weights BSD-3-Clause
      weights: [raft_large_torchvision]

tlp:
  label: tLP
  module: temporal
  smallest: 31
  better: lower
  needs: reference
  weights: [alexnet]
  bounds: [0.0, .inf]
  protocols:
    tecogan:
      smallest: 48
      unit: x1e-2
      what: absolute difference of LPIPS (alex) from t-1 to t between output and reference, TecoGAN's crop and frames
      source: thunil/TecoGAN@bc747a4 (metrics.py)
    stablevsr:
      variant: StableVSR
      unit: x1e-3
      what: absolute difference of LPIPS (alex) from t-1 to t between output and reference, all pairs, whole frames
      source: claudiom4sir/StableVSR@edced5e (eval.py)

flicker:
  label: Flicker
  module: temporal
  protocols:
    static:
      unit: grey levels
      better: lower
      needs: reference
      what: >-
        mean absolute difference of neighbouring output frames, RGB 0..255, where the reference stays still: all channels of 3x3 pixels change by at most 2; pairs
        with less than 0.1 % of such pixels do not count
      source: ours
    vbench:
      variant: VBench
      better: higher
      needs: nothing
      what: >-
        (255 - mean absolute difference of neighbouring frames) / 255 without VBench's filter for static videos: on a moving clip it measures the motion
      source: Vchitect/VBench@45e79ec (temporal_flickering)

sharpness:
  label: Sharpness
  rounds: true
  module: temporal
  single_frames: true
  better: higher
  needs: nothing
  bounds: [0.0, .inf]
  protocols:
    laplacian:
      what: >-
        variance of OpenCV's Laplacian of grey frames, 0..255, to help interpret a warping error; noise and ringing raise it as detail does, so higher is not
        always better
      source: Pech-Pacheco et al. 2000
      digits: 2

colour:
  smallest: 8
  unit: dE
  better: lower
  margin: 0.5
  needs: input
  source: ours
  protocols:
    shift:
      label: Colour shift
      what: >-
        CIE L*a*b* (D65) of the mean sRGB colours of 8x8 cells of output minus input: mean length (CIE76) over cells and frames; 0 means that colours, brightness and
        contrast match the input; independent of resolution and sharpness
    drift:
      label: Colour drift
      what: >-
        CIE L*a*b* (D65) of the mean sRGB colours of 8x8 cells of output minus input, averaged over cells and chunks of 8 frames: largest distance (CIE76) between
        two chunks; 0 means that the colour shift is constant; a method that changes contrast also drifts with the content

boundary:
  unit: ratio
  better: one
  needs: reference
  bounds: [0.0, .inf]
  source: ours
  protocols:  # {0} and {1} are the sizes in a measure's name
    chunk:
      label: Chunk boundary error
      variant: '{0} frames'
      what: >-
        mean absolute error of the change from frame to frame, RGB, from the last frame of a chunk of {0} to the first of the next, over the mean of all other
        pairs; pairs across a scene cut are left out; 1: no visible boundary
    tile:
      label: Tile boundary error
      variant: '{0}x{1}'
      what: >-
        mean absolute error of the step between neighbouring pixels, RGB, at seams every {0} rows and {1} columns, over the mean at all other steps of that
        direction; mean of both directions; 1: no visible seam
    cut:
      label: Cut boundary error
      what: >-
        mean absolute error of the change from frame to frame, RGB, in the last pair before and the first pair after a scene cut, over the mean of all other
        pairs; pairs across a scene cut are left out; 1: no visible boundary

seams:
  version: 2
  unit: ratio
  better: one
  needs: input
  bounds: [0.0, .inf]
  source: ours
  digits: 2
  protocols:
    chunk:
      label: Chunk seams
      what: >-
        change of the residual (output minus input) at chunk boundaries, relative to other frames; 1 means no periodic jump. The chunk length (at least 5 frames) is
        detected and given in the column `reason`; needs only the input
    tile:
      label: Tile seams
      smallest: 128
      what: >-
        step of the residual (output minus input) at tile boundaries, relative to other rows and columns; 1 means no periodic seam. The tile spacing (at least 64
        pixels) is detected and given in the column `reason`; needs only the input
