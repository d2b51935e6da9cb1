title: 'Which heads restore damaged frames? {{ clips }} videos'
question: >-
  In real video, sharp frames can lie next to blurred and noisy ones. A model can restore damaged frames from their neighbours only if its heads attend beyond
  their own latent frame, which covers four video frames. This ablation restricts heads to their own latent frame and measures the loss in PSNR-Y.
answer: |
  {% set gain = loss("bad", "own frame") %}
  {% if gain.low > 0 %}
  Attention across frames improves damaged frames by {{ gain.value | form(".1f") }} dB.
  {% else %}
  Attention across frames gives no significant gain on damaged frames.
  {% endif %}
findings: |
  {% for kind, label in (("bad", "Damaged"), ("good", "Undamaged")) %}
  {{ loss(kind, "own frame") | verdict }}: {{ label }} frames lose {{ loss(kind, "own frame") | form(".2f dB") }} of PSNR-Y when every head is restricted to
  its own frame, and {{ loss(kind, "none") | form(".1f dB") }} without self-attention.

  {% endfor %}
  {% if order %}
  {% set first = order[0] %}
  {{ loss("bad", first) | verdict }}: The most important head is head {{ first.split(".")[1] }} of layer {{ first.split(".")[0] }}: restricting only this head costs
  damaged frames {{ loss("bad", first) | form(".2f dB") }} ({{ clips_by_head }} videos). {{ (shares < 0.5).sum() + 1 }} of {{ order | length }} heads account for
  half of the summed single-head losses.

  {% endif %}
terms:
  damaged frames: >-
    Heavily blurred and noisy frames, in groups of four that are aligned with the latent frames (`oasis degrade --recipe uneven`). The table calls them "bad",
    and the others "good".
  brackets: 95 % confidence intervals over videos.
pictures:
  heads:
    alt: Grid of layers by heads, coloured by the PSNR-Y loss on damaged frames when the head is restricted to its own frame.
    caption: PSNR-Y loss on damaged frames when a single head is restricted to its own latent frame. Each cell is one head.
  reach:
    alt: One row per video, with the gain of its damaged and undamaged frames from attention across frames.
    caption: PSNR-Y gain per video from attention across latent frames, relative to restricting every head to its own frame.
tables:
  reach.csv: PSNR-Y in dB per video, frame type and attention variant
