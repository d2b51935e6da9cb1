# Presets as earlier versions had them: runs that those began, and shards that they cut, go on with these.
wan-1.3b: &earlier
  config: wan-1.3b
  family: second-order
  schedule: progressive
  bf16: true
  checkpointing: true
  stages:
    - &square {name: latent, trains: transformer, steps: 20000, learning_rate: 0.00005, sizes: [{batch: 8, frames: 17, height: 512, width: 512}], losses: {latent: 1.0}, warmup: 500, accumulate: 4}
    - &finer
      <<: *square
      name: pixel
      steps: 10000
      learning_rate: 0.00002
      sizes: &middle [{batch: 8, frames: 9, height: 256, width: 256}]
      losses: {latent: 1.0, pixel: 1.0, perceptual: 0.1, frames: 0.25}
  routed:
    - {<<: *square, steps: 10000}
    - {<<: *finer, steps: 5000}
wan-1.3b-fast:
  <<: *earlier
  config: wan-1.3b-fast
  stages:
    - &decoder {name: decoder, trains: decoder, steps: 50000, learning_rate: 0.0005, sizes: *middle, losses: {pixel: 1.0, gradient: 0.25, frames: 0.25}, warmup: 500, accumulate: 1}
    - *square
    - {<<: *finer, trains: all}
  routed:
    - {<<: *square, steps: 10000}
    - {<<: *finer, trains: all, steps: 5000}
