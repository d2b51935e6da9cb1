title: How much attention mass does {{ choice }} retain?
question: >-
  In block-sparse attention, each query block attends to only some key blocks. How much of each head's attention mass does this choice of blocks retain, compared with other choices of the same cost?
answer: |
  {% if choice != "all" or not kernel %}
  {{ choice }} retains {{ means.kept | form(".1%") }} of the attention mass at a density of {{ means.density.value | form(".1%") }}; the best choice of as many blocks would retain {{ means.best.value | form(".1%") }}, the nearest blocks {{ means.nearest.value | form(".1%") }}, and random blocks {{ means.density.value | form(".1%") }}.
  Worst: layer {{ worst[0].layer }} head {{ worst[0].head }}, {{ worst[0].kept | form(".0%") }}.

  {% endif %}
findings: |
  {{ gain | verdict }}: It retains {{ (100 * gain.value) | abs | form(".1f") }} percentage points {{ "more" if gain.value >= 0 else "less" }} than the nearest blocks do{% if gain.low == gain.low %} ({{ (100 * gain.low) | form(".1f") }} to {{ (100 * gain.high) | form(".1f") }}){% endif %}.

  shown: The relative error of a head's output is {{ means.error | form(".0%") }} on average.

  shown: The heads that lose the most are {% for row in worst %}layer {{ row.layer }} head {{ row.head }} (retains {{ row.kept | form(".0%") }}, the best choice {{ row.best | form(".0%") }}){{ "" if loop.last else ", " }}{% endfor %}.

  shown: To retain {{ share | form(".0%") }} of their attention mass, half of the heads need at most {{ heads.needed.median() | form(".0%") }} of the blocks, and the densest needs {{ heads.needed.max() | form(".0%") }}, if the best blocks are chosen.

  {% if outside %}
  shown: In addition, {% for kind, mass in outside.items() %}{{ mass | form(".1%") }} of the attention mass lies on {{ kind }}{{ "" if loop.last else ", " }}{% endfor %}. These tokens are never skipped, and they enter no statistic except the output error.

  {% endif %}
  {% if queries < tokens %}
  limit: Measured at {{ "{:,}".format(queries) }} of {{ "{:,}".format(tokens) }} queries per attention call, in blocks spread evenly over the sequence.

  {% endif %}
  {% if means.kept.low != means.kept.low %}
  limit: Confidence intervals need at least 3 clips.

  {% endif %}
  limit: Retained attention mass does not measure the quality of the generated video.
terms:
  kept: The share of attention mass that the choice retains (recall), averaged over queries.
  density: The share of blocks that a kernel computes. Random blocks retain the same share of the attention mass.
  the best choice: An oracle that picks the blocks with the most attention mass, which requires dense attention.
  the nearest blocks: The same number of blocks, taken from around the queries' own block.
  needed: >-
    The lowest density at which the best blocks retain the target mass. needed_mean and needed_subblocks are the same for the blocks that these estimators choose, as inference engines do. The exported
    settings use the most demanding clip and cover 90 % of the heads in each layer and step; above a density of 50 % they select dense attention.
pictures:
  choices:
    alt: Attention mass retained by this choice, the best choice, the nearest blocks and random blocks, with confidence intervals.
    caption: All four use the same number of blocks. Bars are 95 % confidence intervals over clips.
  heads:
    alt: Heat maps by layer and head of the mass retained by this choice and by the best one, and of the density needed.
    caption: Darker heads lose more. Where the second map is bright and the first is dark, another choice would help; where both are dark, only a higher density would.
  steps:
    alt: Retained attention mass and needed density over the denoising steps.
    caption: Means over clips, layers and heads.
tables:
  engines.csv: Settings for inference engines
  recall.csv: 'One row per clip, step, layer and head'
