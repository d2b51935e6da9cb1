title: Stability of head statistics and routing
question: >-
  Do the head statistics, and the routing chosen from them, stay the same across clips, degradations, resolutions, clip lengths, seeds and weights? Each
  condition is one table of head statistics. The regret of a routing is 0 % if it is as good as the best routing for the other condition, and 100 % if it is no
  better than a random one.
findings: |
  {% for pattern, (median, p90) in widths %}
  shown: For the pattern {{ pattern }}, the 95 % confidence interval of a head's mean over the {{ clips }} clips of {{ table }} is ±{{ median | form(".0%") }} for
  the median head, and within ±{{ p90 | form(".0%") }} for 90 % of the heads.

  {% else %}
  limit: {{ table }} has {{ clips }} clip{{ "" if clips == 1 else "s" }}, but confidence intervals need at least 3.

  {% endfor %}
  {% for row, mean in halves %}
  {% if row.measure == "spearman" %}
  {{ mean | verdict(high) }}: For the pattern {{ row.pattern }}, two disjoint sets of {{ row.clips }} clips rank the heads with a Spearman correlation of
  {{ mean | form(".2f") }}; the range covers 95 % of {{ row.draws }} splits. By the Spearman-Brown formula, about {{ needed(row) | form(".1f") }} clips per set
  would give {{ high }}.

  {% elif row.measure == "regret_share" %}
  {% set same = halves | selectattr("0.measure", "eq", "same") | map(attribute=1) | first %}
  {{ -mean | verdict(-high_regret) }}: Two disjoint sets of {{ row.clips }} clips assign the same pattern to {{ same | form(".0%") }} of the heads. The routing of
  one set has a regret of {{ mean | form(".1%") }} on the other.

  {% endif %}
  {% endfor %}
  {% for axis in axes %}
  {{ -axis.regret_share.mean | verdict(-high_regret) }}: {{ axis.label }}: the highest regret is {{ axis.regret_share.mean | form(".1%") }}, between
  {{ axis.regret_share.pair }}{{ "" if axis.regret_share.mean.low == axis.regret_share.mean.low else " (too few clips, no interval)" }}.
  At most {{ axis.changed.mean | form(".0%") }} of the heads change pattern{% if axis.changed.baseline %},
  against a resampling baseline of {{ axis.changed.baseline | form(".0%") }}{% endif %}.
  {% if axis.spearman %}
  The lowest Spearman correlation is {{ axis.spearman.mean | form(".2f") }}, between {{ axis.spearman.pair }}{% if axis.spearman.baseline %},
  against a baseline of {{ axis.spearman.baseline | form(".2f") }}{% endif %}.
  {% endif %}

  {% endfor %}
  {% for name, nats, share, difference in transfer %}
  {{ "shown" if difference.low > 0 or difference.high < 0 else "not shown" }}: On the token grid of {{ name }}, KL changes by {{ nats.value | form(".1%") }} and relative KL
  by {{ share.value | form(".1%") }}, a difference of {{ difference | form(".1%") }}.
  {% if difference.low > 0 or difference.high < 0 %}
  {{ "Relative KL" if difference.value > 0 else "KL" }} transfers better to this grid.
  {% endif %}

  {% endfor %}
  {% if few %}
  limit: These conditions have fewer than 6 clips, so their confidence intervals are approximate: {{ few | join(", ") }}.

  {% endif %}
  limit: The results rest on {{ all_clips }} clip{{ "" if all_clips == 1 else "s" }}. The confidence intervals apply to similar content, and assume that the clips
  are a random sample of it.
terms:
  brackets: >-
    95 % confidence intervals from a weighted bootstrap over clips, widened for small samples. Means have percentile intervals. Rank correlations and
    differences are biased by noise, so they have basic bootstrap intervals, which may lie mostly on one side of the estimate. The intervals of discrete
    outcomes (changed heads, regret) are widened to contain 95 % of the resamples. Conditions with the same clip names share their resamples.
  Spearman correlation: 'The rank correlation of the heads between two conditions: 1 for the same ranking, 0 for unrelated rankings.'
  highest, lowest, at most: The worst of several pairs of conditions. Its confidence interval is not corrected for this selection.
  resampling baseline: >-
    The same metric between two bootstrap samples of one condition's clips, for the less stable of the two conditions. It shows the variation due to the choice
    of clips alone, and overstates the noise if both conditions use the same clips.
  regret: >-
    The extra loss of one condition's routing on another condition, relative to the best routing there with no more FLOPs. It is given as a share of what
    that best routing gains over a random placement of the same patterns. The relative cost of a pattern depends on the token grid, so a FLOP budget can choose
    another routing on another grid even if the heads behave identically.
  relative KL (kl_rel): >-
    KL divided by that of uniform attention, log(N/|S|) for a pattern with |S| of N tokens. For a given pattern it ranks the heads as KL does.
pictures:
  heads:
    alt: The sorted means of all heads over the clips of {{ table }}, with confidence intervals, in one panel per pattern.
    caption: >-
      Mean of each head over the clips of {{ table }}, sorted, with 95 % confidence intervals. The order of heads with overlapping intervals is uncertain.
  against:
    alt: For each condition, the rank correlation with {{ table }}, the share of heads that change pattern, and the regret.
    caption: >-
      Agreement of each condition with {{ table }}, with 95 % confidence intervals. A condition that uses a subset of the reference's clips partly agrees with it
      by construction.
  matrix:
    alt: Matrices of Spearman correlations between all pairs of conditions, one per pattern.
    caption: Spearman correlation of the head statistics between all pairs of conditions, for each pattern.
  clips:
    alt: Rank correlation, share of heads with the same pattern, and regret, against the number of clips.
    caption: Agreement between two disjoint sets of clips, against the size of the sets. Bands cover 95 % of the splits.
  transfer:
    alt: Scatter plots of KL and relative KL on other token grids against their values on {{ table }}.
    caption: Head statistics on other token grids against those on the reference grid. Points on the dashed line are equal on both.
tables:
  intervals.csv: Mean of each head over clips, with its confidence interval
  changed.csv: 'Pattern of each head per condition (same: equal to the reference; kept: share of resamples with this pattern)'
  enough.csv: Agreement of k clips with all clips and with k other clips
  pairs.csv: All metrics for every pair of conditions
  transfer.csv: Transfer of KL and relative KL to other token grids
