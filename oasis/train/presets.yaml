# Numbers with an exponent need a point and a sign, as in 1.0e-3: without them YAML reads a text.

# How often degradations vary over a clip: corners (progress, probability) of a curve.
# `progressive`, `constant` and `reversed` show a run equally many inconsistent crops, in another order.
# `two-stage` is what public reviews say of the paper; `consistent-first` is its earlier name.
schedules:
  progressive: [[0, 0], [0.5, 0], [1, 1]]
  two-stage: &two-stage [[0, 0], [0.5, 0], [0.5, 1], [1, 1]]
  constant: [[0, 0.25]]
  consistent-only: [[0, 0]]
  inconsistent-only: [[0, 1]]
  reversed: [[0, 1], [0.5, 0], [1, 0]]
  consistent-first: *two-stage
  inconsistent-first: [[0, 1], [0.5, 1], [0.5, 0], [1, 0]]
  back-to-even: [[0, 1], [0.9, 1], [0.9, 0.25], [1, 0.25]]
  early: [[0, 0], [0.1, 0.8], [1, 0.8]]

# Runs by name; stages have the form of stages.json, which `oasis train --stages` takes. `routed` ones go on with a routed network.
tiny:
  config: tiny
  family: moderate
  schedule: progressive
  bf16: false
  checkpointing: false
  stages:
    - &pixel
      name: pixel
      trains: all
      steps: 2900
      learning_rate: 0.0012
      sizes: [&small {batch: 8, frames: 9, height: 64, width: 64}]
      losses: &pixels {pixel: 1.0, gradient: 0.25, frames: 0.25}
      warmup: 40
      accumulate: 1
    - &large
      <<: *pixel
      name: large
      steps: 390
      learning_rate: 0.0004
      sizes: [*small, *small, {batch: 2, frames: 17, height: 160, width: 192}]
      warmup: 20
  routed:
    - {<<: *large, name: routed, steps: 80, learning_rate: 0.0003, warmup: 10}

# From the tiny model on: clips in which good and bad frames alternate, so that attention to other frames has something to find.
tiny-uneven:
  config: tiny
  family: uneven
  schedule: back-to-even
  bf16: false
  checkpointing: false
  stages:
    - &across
      name: across
      trains: transformer
      steps: 6400
      learning_rate: 0.001
      sizes: [{batch: 4, frames: 17, height: 64, width: 64}, {batch: 2, frames: 17, height: 96, width: 96}]
      losses: {latent: 1.0}
      warmup: 30
      accumulate: 1
    - &settle {<<: *across, name: settle, trains: all, steps: 300, learning_rate: 0.0004, losses: *pixels, warmup: 10}
    - {<<: *settle, name: even, steps: 400, learning_rate: 0.0003}  # or clips without bad frames would lose 0.2 dB
  routed:
    - {<<: *settle, name: routed, steps: 120, learning_rate: 0.0003}

# From the tiny model on: damage that begins and ends anywhere, and things that move in front of the camera's picture.
# No model in this package was trained so: alone, these crops cost groups of bad frames what they bring to others.
tiny-damaged:
  config: tiny
  family: damaged
  schedule: early
  bf16: false
  checkpointing: false
  stages:
    - &mend {<<: *across, name: mend, steps: 1900}
    - {<<: *settle, steps: 200}
  routed:
    - {<<: *settle, name: routed, steps: 120, learning_rate: 0.0003}

# For a GPU, from the tiny model: more crops, half of them degraded twice and by video codecs.
tiny-gpu:
  config: tiny
  family: mixed
  schedule: progressive
  bf16: true
  checkpointing: false
  stages:
    - {<<: *pixel, steps: 8000, learning_rate: 0.0006, sizes: [&many {batch: 32, frames: 9, height: 64, width: 64}]}
    - <<: *pixel
      name: perceptual
      steps: 4000
      learning_rate: 0.0002
      sizes: [*many, *many, {batch: 4, frames: 17, height: 160, width: 192}]
      losses: &seen {<<: *pixels, perceptual: 0.05}
  routed:
    - {<<: *large, name: routed, steps: 80, learning_rate: 0.0003, warmup: 10}

# The full size. Heads are routed first, so the routed stages are the whole plan.
# The three sizes are 6x30x30, 6x30x50 and 3x20x20 tokens, which the sliding window's 5x5 tiles and 3x5x5 cells divide.
wan-1.3b: &wan
  config: wan-1.3b
  family: second-order
  schedule: two-stage
  bf16: true
  checkpointing: true
  features: vgg16
  crops: {21x480x480: 10000, 21x480x800: 2000, 9x320x320: 6000}
  trial: true
  stages: &day
    - &latent
      name: latent
      trains: transformer
      steps: 10000
      learning_rate: 0.00005
      sizes: [{batch: 8, frames: 21, height: 480, width: 480}]
      losses: {latent: 1.0}
      warmup: 500
      accumulate: 2
    - &wide {<<: *latent, name: wide, steps: 2000, learning_rate: 0.00002, sizes: [{batch: 8, frames: 21, height: 480, width: 800}], warmup: 100}
    - &sharp
      <<: *latent
      name: pixel
      steps: 6000
      learning_rate: 0.00001
      sizes: &near [{batch: 8, frames: 9, height: 320, width: 320}]
      losses: &sharper {latent: 0.1, pixel: 1.0, perceptual: 1.0, frames: 1.0}  # squared error of latents ends in blur
      warmup: 100
      accumulate: 8
  routed: *day

wan-1.3b-fast:
  <<: *wan
  config: wan-1.3b-fast
  stages:
    - &decoder {name: decoder, trains: decoder, steps: 50000, learning_rate: 0.0005, sizes: *near, losses: *pixels, warmup: 500, accumulate: 1}
    - *latent
    - *wide
    - &together {<<: *sharp, trains: all, accumulate: 2}
  routed: [*latent, *wide, *together]

# The decoder of wan-1.3b-fast alone, for a GPU.
fast-decoder:
  config: fast-decoder
  family: mixed
  schedule: progressive
  bf16: true
  checkpointing: false
  stages: &alone
    - {<<: *decoder, steps: 15000, sizes: [{batch: 8, frames: 9, height: 128, width: 128}], losses: *seen}
  routed: *alone

# The full-size network with two of its thirty layers, for trying the path of the full size on small machines.
wan-cut:
  config: wan-cut
  family: second-order
  schedule: progressive
  bf16: true
  checkpointing: true
  stages: &cut
    - {name: latent, trains: transformer, steps: 4, learning_rate: 0.00005, sizes: &tiles [{batch: 2, frames: 5, height: 64, width: 64}], losses: {latent: 1.0}, warmup: 1, accumulate: 2}
    - {name: pixel, trains: transformer, steps: 2, learning_rate: 0.00002, sizes: *tiles, losses: {latent: 1.0, pixel: 1.0, perceptual: 0.1, frames: 0.25}, warmup: 1, accumulate: 2}
  routed: *cut

# The plan of the full size for a Wan in small (`oasis pretrain`), in a minute of one core.
wan-small:
  config: wan-small
  family: moderate
  schedule: two-stage
  bf16: false
  checkpointing: false
  crops: {9x160x160: 160, 5x80x80: 40}
  trial: true
  stages: &minute
    - {<<: *latent, steps: 100, learning_rate: 0.0005, sizes: [{batch: 4, frames: 9, height: 160, width: 160}], warmup: 10, accumulate: 1}
    - {<<: *sharp, steps: 10, learning_rate: 0.0001, sizes: [{batch: 2, frames: 5, height: 80, width: 80}], warmup: 2, accumulate: 1}
  routed: *minute
