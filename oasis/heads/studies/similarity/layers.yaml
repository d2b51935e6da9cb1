title: Layer, prompt and timestep ablations
question: >-
  How much does the output change when a layer is skipped, the prompt is removed, or the timestep is changed? The latent error is the mean squared error
  to the latents of the full model, divided by their variance.
findings: |
  shown: Skipping layer {{ order[0] }} causes the smallest latent error, {{ mean(layers[order[0]], "latent_rel") | form(".2g") }}, and skipping layer
  {{ order[-1] }} the largest, {{ mean(layers[order[-1]], "latent_rel") | form(".2g") }}.

  {% if layers[order[0]]["quality"].notna().all() %}
  {% set free = namespace(names=[]) %}
  {% for layer, rows in layers.items() if mean(rows, "quality").high >= 0 %}{% set free.names = free.names + [layer] %}{% endfor %}
  {% if free.names %}
  not shown: Without fine-tuning, no significant PSNR-Y loss was found for skipping layer {{ free.names | join(" or ") }}.
  {% else %}
  against: Without fine-tuning, skipping any layer lowers PSNR-Y significantly.
  {% endif %}

  {% endif %}
  shown: Skipping one sublayer causes this latent error, averaged over layers:
  {% for part, rows in parts %}{{ part }} {{ mean(rows, "latent_rel") | form(".2g") }}{{ "." if loop.last else "; " }}{% endfor %}


  {% if order | length > 2 %}
  {{ update_rank | verdict }}: The Spearman correlation between the relative norm of a layer's residual update and the error from skipping the layer is
  {{ update_rank | form(".2f") }}, over {{ order | length }} layers.

  {% endif %}
  {% for change, rows in constants %}
  shown: With {{ change_labels.get(change, change) }}, the latent error is {{ mean(rows, "latent_rel") | form(".2g") }}.

  {% endfor %}
  limit: Denoising steps are not compared here. For a multi-step model, profile several timesteps and compare them with `oasis stability`.
terms:
  latent error (latent_rel): The mean squared error to the latents of the full model, divided by their variance. A constant output scores 1.
  psnr_to_whole: The PSNR between the output and that of the full model, in dB, over all channels and before rounding.
  quality: The change in PSNR-Y against the ground truth, relative to the full model, in dB. Negative is worse.
  update_rel: The norm of a layer's residual update divided by the norm of the residual stream.
  brackets and error bars: 95 % confidence intervals over clips.
pictures:
  skips:
    alt: Effect of skipping each layer, or only its self-attention, cross-attention or MLP, against the layer index.
    caption: Effect of skipping one layer or one of its sublayers. The axis of the latent error is logarithmic.
  constants:
    alt: One row for each change of the prompt or the timestep, with its effect on the output.
    caption: >-
      Effect of changing the prompt or the timestep. Both are constant in a one-step model, so everything that depends only on them is precomputed when the
      model is loaded.
tables:
  skips.csv: Effect of skipping each layer and sublayer, per clip
  constants.csv: Effect of each prompt and timestep change, per clip
