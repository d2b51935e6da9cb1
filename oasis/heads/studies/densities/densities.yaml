title: Attention density per head
question: >-
  A head's density is the share of keys that holds 95 % of its attention mass. How sparse are the heads of video models, and is their density consistent across
  denoising steps and across models?
answer: |
  The mean density of a head is {{ span("density") }}, and the densest fifth of the heads accounts for {{ span("densest_hold") }} of the required keys.
findings: |
  shown: In {{ models | join(", ") }}, a head requires {{ span("density") }} of the keys on average, and the densest fifth of the heads accounts for
  {{ span("densest_hold") }} of all required keys.

  {% set several = summary[summary["steps"] > 1] %}
  {% if several | length %}
  {{ "shown" if several["between_heads"].min() > 0.5 else "against" }}: Differences between heads explain {{ span("between_heads") }} of the variance in density,
  and differences between denoising steps explain {{ span("between_steps") }}.

  against: The ranking of the heads changes during denoising. The Spearman correlation between the first and the last step is
  {{ several["first_and_last"].min() | form(".2f") }} to {{ several["first_and_last"].max() | form(".2f") }}.

  {% endif %}
  {% if pairs %}
  shown: Between models with the same numbers of layers and heads, the Spearman correlation of head densities ranges from
  {% for pair in (pairs[0], pairs[-1]) %}{{ pair.value | form(".2f") }} ({{ pair.a }} and {{ pair.b }}){{ "." if loop.last else " to " }}{% endfor %}


  {% endif %}
  limit: Layer 0, which inference engines keep dense, is the densest layer in {{ (summary["rank_of_layer_0"] == 1).sum() }} of {{ summary | length }} models.
  A high density does not imply that restricting the head lowers quality.

  {% if windows %}
  shown: Sliding Tile Attention uses few types of window. Their shares of the heads are:
  {% for kind, share, need in windows %}{{ share | form(".0%") }} {{ kind }} (mean density {{ need | form(".0%") }}){{ "." if loop.last else "; " }}{% endfor %}


  {% endif %}
  limit: Density tables do not record the variation between prompts or clips, so there are no confidence intervals, and the results may not hold for other inputs.
terms:
  density: >-
    The smallest share of keys that holds 95 % of a query's attention mass, averaged over queries. Published tables call it "Sparsity".
  Spearman correlation: 'The rank correlation of the heads: 1 for the same ranking, 0 for unrelated rankings.'
pictures:
  needs:
    alt: One heat map per model, with layers as columns and the heads of each layer sorted by density.
    caption: Density of every head, averaged over denoising steps and sorted within each layer. Yellow heads attend to nearly all keys, dark ones to few.
  steps:
    alt: Mean density, and the rank correlation with the last step, against the denoising step, with one curve per model.
    caption: 'Left: mean density per denoising step. Right: Spearman correlation of the head densities with those of the last step.'
  matrix:
    alt: Matrix of Spearman correlations of head densities between models.
    caption: Spearman correlation of head densities between models. Grey cells mark pairs with different numbers of layers or heads, and the diagonal.
  windows:
    alt: Heat map of the share of heads per window type and layer.
    caption: >-
      Window types that Sliding Tile Attention finds for the heads of HunyuanVideo, as a share of each layer's heads. Steps with only global attention are
      excluded.
tables:
  tables.csv: Mean density and variance decomposition per model
  needs.csv: Density per head, averaged over denoising steps
  steps.csv: Density per denoising step
  pairs.csv: Rank correlation between models
  windows.csv: Window types per layer
