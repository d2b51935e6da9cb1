title: 'Quality against attention cost{% if upscaler %} for {{ upscaler }}{% endif %}: {{ clips }}'
question: >-
  For several FLOPs budgets, heads are chosen on one set of clips, and each routing is executed on held-out clips. Is selection by KL divergence better than
  random selection, and how close does it come to selection by ablation?
answer: |
  {% if min_share %}
  With the right heads restricted, {{ min_share | form(".0%") }} of the attention FLOPs keep the PSNR within {{ margin }} dB.
  {% elif has_gt %}
  No routing was shown to keep the PSNR within {{ margin }} dB.
  {% else %}
  The error from restricting attention depends on which heads are chosen.
  {% endif %}

  {% set gain = advantage("budget KL", random) %}
  {% if gain.low > 0 %}
  Random selection is {{ gain.value | form(".0f") }} dB further from the dense output than selection by KL.
  {% elif half["by ablation"][1].low > 0 %}
  At {{ middle | form(".0%") }} of the attention FLOPs, selection by ablation is {{ half["by ablation"][1].value | form(".0f") }} dB closer to the dense output than random
  selection. Selection by KL is not significantly better than random.
  {% else %}
  Selection by KL is not significantly better than random.
  {% endif %}
findings: |
  {% for label, share in arms.items() if has_gt %}
  {{ "shown" if share else "not shown" }}: With heads chosen {{ label }}, PSNR-Y
  {% if share %}stays within {{ margin }} dB of the dense model down to {{ share | form(".0%") }} of the attention FLOPs.{% else %}was not shown to stay within
  {{ margin }} dB of the dense model at any budget.{% endif %}


  {% endfor %}
  {% for label, first, second in [
    ("KL against random selection", "budget KL", random),
    ("Residual change against KL", "budget written change", "budget KL"),
    ("Gradient importance against KL", "budget importance", "budget KL"),
    ("Ablation against KL", "budget harm", "budget KL"),
  ] if first in executed %}
  {{ advantage(first, second) | verdict }}: {{ label }}: {{ advantage(first, second) | form("+.1f dB") }} of PSNR to the dense output at equal cost,
  averaged over the budgets.

  {% endfor %}
  {% if has_gt %}
  {{ advantage("budget KL", random, "psnr_y") | verdict }}: In PSNR-Y against the ground truth, KL differs from random selection by
  {{ advantage("budget KL", random, "psnr_y") | form("+.2f dB") }}.

  {% endif %}
  {% for label, rho, within in predicted %}
  {{ within | verdict }}: Summed {{ label }} rank {{ routings }} routings by their error on held-out clips with a correlation of {{ rho | form(".2f") }}, and
  of {{ within | form(".2f") }} at equal cost.

  {% endfor %}
  {{ "against" if timings | selectattr(1, "ge", 1) | list else "shown" }}: Time from pixels to latents, relative to the dense model:
  {% for subject, ratio, cost in timings %}{{ subject }} {{ ratio | form(".2f") }} (FLOPs {{ cost | form(".2f") }}){{ "." if loop.last else ", " }}{% endfor %}


  {% for label, (quality, fidelity) in half.items() %}
  {{ fidelity | verdict }}: At {{ middle | form(".0%") }} of the attention FLOPs, with heads chosen {{ label }}, the PSNR to the dense output differs from random selection by
  {{ fidelity | form("+.1f dB") }}{% if has_gt %}, and PSNR-Y against the ground truth changes by {{ quality | form("+.2f dB") }}{% endif %}.

  {% endfor %}
  {% if lpips %}
  shown: At {{ middle | form(".0%") }} of the attention FLOPs, LPIPS (lower is better) is
  {% for label, value in lpips.items() %}{{ value | form(".3f") }} {{ label }}{{ "." if loop.last else ", " }}{% endfor %}


  {% endif %}
  limit: Routings were executed on {{ clips }} without fine-tuning, which may recover part of the loss. A few clips can miss rare failures. A difference from the
  dense output is not necessarily a loss of quality.
terms:
  verdict: >-
    the result of the equivalence test of `oasis verify` against the dense model (same, worse, better or cannot tell), by PSNR-Y with a margin of 0.1 dB;
    `oasis verify` itself also requires 24 clips
  budget: the routing with the least summed loss within a share of the dense attention FLOPs, solved exactly as a knapsack problem
  budget harm: the budget routing by ablation, which minimises the single-head errors that `oasis harm` measured
  budget importance: the budget routing by gradient importance, which estimates these errors from a backward pass
  budget written change: the budget routing by residual change, which is what a pattern changes in the residual stream of its own layer
  greedy: repeatedly restricts the head that adds the least KL per saved FLOP
  threshold: gives each head the cheapest pattern whose KL is below a threshold
  quota: restricts as many heads as the KL budget routing does, in order of KL
  random, same numbers: a control; as many random heads per pattern as the KL budget routing has
  random, same cost: a control; random heads get a random cheaper pattern until the budget is met
  inverse: a control; as many heads as the KL budget routing restricts, but those with the highest loss
  PSNR to dense: the PSNR between the routed and the dense output in dB, before rounding to 8 bits
  intervals: >-
    95 % confidence intervals from a percentile bootstrap over clips and, independently, over the seeds of random controls, widened for few clips as in
    Student's t
pictures:
  cost:
    alt: fidelity to the dense model and change in quality against attention FLOPs, with one line per selection
    caption: >-
      Fidelity to the dense output and change in quality against attention FLOPs; higher is better. Bars are 95 % confidence intervals over clips and seeds.
  frontier:
    alt: gain over random selection and change in quality for every selection, with controls in grey
    caption: All selections, with the controls in grey. A useful selection lies above the grey lines.
  predicted:
    alt: the measured latent MSE of every routing against the summed losses of its heads
    caption: Measured error of each routing against the summed losses of its heads.
  fronts:
    alt: step curves of the least summed loss against cost, for each statistic
    caption: The Pareto front of each statistic. A curve that falls early means that a few heads account for most of the loss.
tables:
  means.csv: means and confidence intervals for every selection and budget
  differences.csv: paired differences between selections at equal cost; rows without a ratio are means over all budgets
  predicted.csv: rank correlations of summed losses with measured errors
  fronts.csv: the exact Pareto front of each statistic
  seconds.csv: time from LQ pixels to latents relative to the dense model, measured in alternating rounds
  frontier.csv: every routing on every clip
