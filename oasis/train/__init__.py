"""Training of the OASIS model: data, losses, stages, and conversion of Wan2.1 weights.

Why the tiny model is trained as it is:

- It is initialised in closed form: principal components as latents, a least-squares skip connection, and whitened
  input. Its decoder also sees the low-quality clip.
- Its training clips have groups of damaged frames, because with uniform quality it ignores other frames.
- Query gains start at 2 with 15 times the learning rate; from 1, attention stays nearly uniform for hundreds of steps.
- The perceptual loss of the shipped weights uses random features, which carry no licence. The temporal loss matches the
  target's frame differences, because pushing them to zero would reward blur.
- A batch depends only on the seed and its index, so runs resume bit-identically on one or two processes.
"""
