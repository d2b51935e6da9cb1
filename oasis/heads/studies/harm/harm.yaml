title: 'Head importance{% if upscaler %} in {{ upscaler }}{% endif %} by ablation: {{ clips }}'
question: >-
  {% if upscaler %}{{ upscaler }} is a single-image super-resolution network with window attention. A restricted head attends to a smaller window, or only to
  its own pixel.{% else %}A restricted head attends only within its own frame, or within the same window of every frame.{% endif %} Each head is restricted
  alone, and the change in the output is measured. Does the KL divergence of its attention predict this error, or does another statistic?
answer: |
  {% if verdicts %}
  Restricting a single head costs at most {{ worst.value | form(".1f") }} dB of PSNR.
  {% else %}
  With any single head restricted, the PSNR to the dense output is at least {{ (-worst).value | form(".0f") }} dB.
  {% endif %}
findings: |
  {% if verdicts %}
  {{ "against" if verdicts["worse"] else "shown" }}: Restricting each of {{ heads }} heads to {{ patterns | join(" or ") }} gives {{ cases }} cases. Quality is
  significantly worse in {{ verdicts["worse"] }} and equivalent within {{ margin }} dB in {{ verdicts["same"] + verdicts["better"] }}; any others are inconclusive
  on {{ clips }}. The worst case loses {{ worst | form(".2f dB") }} of PSNR-Y against the ground truth.

  shown: The most important heads are
  {% for layer, head, pattern, loss in most_important %}head {{ head }} of layer {{ layer }} under {{ pattern }} ({{ loss | form(".2f") }} dB){{ "." if loop.last else ", " }}{% endfor %}


  {% else %}
  shown: In the worst of {{ cases }} cases, the PSNR to the dense output is {{ -worst | form(".1f dB") }}.

  {% endif %}
  {{ rho(best) | verdict }}: The best predictor of a head's ablation error is its {{ labels[best] }}, with a rank correlation of {{ rho(best) | form(".2f") }}.
  KL reaches {{ rho("kl_mean") | form(".2f") }}.

  {% if "importance" in statistics and best != "importance" %}
  {{ rho("importance") | verdict }}: Gradient importance, which needs no ablation, reaches {{ rho("importance") | form(".2f") }}.

  {% endif %}
  {% for pattern in patterns if patterns | length > 1 %}
  {{ rho("kl_mean", pattern) | verdict }}: For the pattern {{ pattern }} alone, KL reaches {{ rho("kl_mean", pattern) | form(".2f") }}.

  {% endfor %}
  {{ rho("kl_mean", control="within") | verdict }}: Within layers and patterns, KL reaches {{ rho("kl_mean", control="within") | form(".2f") }}. As a control, the
  number of remaining layers reaches {{ rho("depth") | form(".2f") }}.

  {% set group_labels = {"pair, one layer": "two heads of one layer", "pair, two layers": "two heads of different layers", "layer": "a whole layer"} %}
  {% for row, ratio in groups %}
  {{ "shown" if 0.9 <= ratio.low and ratio.high <= 1.1 else "not shown" if ratio.low <= 1 <= ratio.high else "against" }}: Restricting {{ group_labels[row.group] }}
  gives {{ ratio | form(".2f") }} times the sum of the single-head errors (median of {{ row.points }} cases).

  {% endfor %}
  limit: One model was measured on {{ clips }} at a token grid of {{ grid }} (t, h, w), without fine-tuning, which may recover part of the loss. Longer or
  larger clips have other attention distances, and a few clips can miss rare failures.
terms:
  verdict: >-
    the result of the equivalence test of `oasis verify` against the dense model (same, worse, better or cannot tell), by PSNR-Y with a margin of 0.1 dB;
    `oasis verify` itself also requires 24 clips
  latent MSE: the mean squared difference from the dense model's latents; this is the ablation error, called harm in the tables
  KL: the divergence between a head's attention restricted to the pattern and its full attention, in nats, averaged over queries
  relative KL: KL divided by that of uniform attention
  mass outside: the share of the attention that lies outside the pattern
  distance: the mean attention distance along the axes that the pattern limits, relative to uniform attention
  relative output error: >-
    |o_full - o_pattern| / |o_full| for the head's output o, over all queries
  output change: >-
    the root mean square of |o_full - o_pattern| over queries
  residual change: the output change after the output projection and gate, relative to the root mean square of the residual stream (`write_change`)
  gradient importance: the latent MSE as estimated from a backward pass with a random cotangent, for all heads at once (`importance`)
  remaining layers: a control; the number of layers from this one to the output
  within layers and patterns: Spearman's correlation among the heads of one layer under one pattern
  intervals: >-
    95 % confidence intervals from a percentile bootstrap over clips and, independently, over the heads of each layer, widened for few clips as in
    Student's t. All statistics share the resamples, so differences are paired
pictures:
  harm-map:
    alt: a heat map of layers and heads for each pattern, coloured by the error from restricting that head
    caption: Error from restricting each head alone. Brighter heads are more important.
  harm-scatter:
    alt: scatter plots of the rank by ablation error against the rank by each statistic, coloured by layer
    caption: Each point is one head under one pattern. A good predictor gives a rising line; bands of one colour show the effect of depth.
  harm-forest:
    alt: rank correlations of every statistic with the ablation error, with confidence intervals
    caption: Rank correlation with the latent MSE of ablation. The last two statistics are controls.
  harm-additivity:
    alt: joint error against the sum of single-head errors, for pairs of heads and for whole layers
    caption: Errors add up on the dashed line. Above it, heads cause more error together than separately.
tables:
  correlations.csv: rank correlations of every statistic with every error metric, and their differences from KL
  additivity.csv: how well summed single-head errors predict those of pairs and layers
  harms.csv: the error of every variant on every clip
  changes.csv: the change that each pattern causes inside the head's own layer
  heads.csv: the statistics of every head on the same clips, as `oasis profile` measures them
