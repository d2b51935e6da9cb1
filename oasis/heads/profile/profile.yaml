title: Attention heads of {{ model }}
question: >-
  This page shows where each head attends, and which heads can be restricted to a local attention pattern. The statistics come from {{ clips }}
  clip{{ "" if clips == 1 else "s" }} with {{ grid }} tokens (frames x rows x columns); other clips or sizes can change the pattern of some heads. They describe
  attention, not the quality of the output video.
answer: |
  {% if local_mass is none %}
  None of the {{ heads }} heads is local: no pattern that was tried ({{ local | join(", ") }}) both saves FLOPs and has a KL divergence below {{ tau }}.
  {% else %}
  {{ local.values() | sum }} of {{ heads }} heads are local
  ({% for name, count in local.items() if count %}{{ count }} {{ name }}{{ "" if loop.last else ", " }}{% endfor %}):
  their KL divergence to a cheaper pattern is below {{ tau }}, and {{ local_mass | form(".0%") }} of their attention mass lies inside it.
  {% set more = (cost.chosen[cost.needs.needed == 0] > 0).sum() %}
  {% set of_local = (cost.chosen > 0).sum() - more %}
  {% if more or of_local != local.values() | sum %}
  Restricting just these would keep {{ local_ratio | form(".0%") }} of the attention FLOPs. To keep {{ ratio | form(".0%") }}, the routing restricts
  {{ "all" if of_local == local.values() | sum else of_local }} of them{% if more %} and {{ more }} more, {{ more + of_local }} in all{% endif %}.
  {% endif %}
  {% endif %}
  {% if cost.needs.step_note %}

  Note that {{ cost.needs.step_note }}.
  {% endif %}
  {% if other_grids %}

  These are the layers with {{ grid }} tokens. Those on other grids have the same tables and page in the subfolders {{ other_grids | join(", ") }}.
  {% endif %}
  {% if left_out %}

  In each forward pass, the tables have {{ left_out }}.
  {% endif %}
findings: |
  {% if saves_nothing %}
  shown: No routing saves work in this model, because {{ saves_nothing }}.
  {% else %}
  shown: The routing chosen by the {{ rule }} rule saves {{ (1 - ratio) | form(".0%") }} of the attention FLOPs{% if attention_share is number %},
  or {{ ((1 - ratio) * attention_share) | form(".0%") }} of all FLOPs before the decoder at this size{% endif %}.
  {% endif %}
  {% if cost.chosen.any() %}
  It restricts {{ (cost.chosen > 0).sum() }} heads, which lose {{ cost.lost[cost.chosen > 0].mean() | form(".0%") }} of their attention mass on average.
  {% else %}
  It restricts no head.
  {% endif %}
  {% if timed %}

  shown: On one profiled clip, the routing of the profiling run executed {{ (timed.routed_flops / timed.dense_flops) | form(".0%") }} of the dense
  FLOPs{{ " before the decoder" if attention_share is number else "" }}, and changed that output by {{ timed.error | form(".1%") }} (relative L2 error).
  {% endif %}

  {% if cost.chosen.any() %}
  limit: {{ cost.sentences() | join(". ") }}.

  {% endif %}
  {% if text %}
  shown: The {{ text }} text tokens, which every pattern includes, receive {{ text_mass | form(".1%") }} of the attention mass.

  {% endif %}
terms:
  routing: The assignment of one attention pattern to each head, stored in routing.json.
  global: Full (dense) attention to every token.
  frame: Attention to the tokens of the query's own frame.
  window-AxC, window-TxAxC: Attention within the fixed window of A rows and C columns that contains the query, in every frame or in T frames.
  sliding-rTxAxC: Attention within a window centred on the query that extends T frames, A rows and C columns to either side.
  KL (nats): >-
    The KL divergence between a head's restricted and global attention, averaged over queries. It equals -log(attention mass inside the pattern): 0 if all
    of the mass is inside, and 0.69 if half of it is for every query.
  local head: A head whose KL for a cheaper pattern is below 0.5 at every step of the sampler, so that it keeps at least 61 % of its attention mass.
  relative KL (kl_rel): >-
    KL divided by the KL of uniform attention: 0 if the head never attends outside the pattern, 1 if it has no preference, and above 1 if it avoids the
    pattern. A head with a low value can still have most of its mass outside a small pattern. It is undefined for a pattern that includes every token.
  mass: The attention mass inside the pattern, averaged over queries.
  out_err: >-
    The relative change of the head's output when it is restricted to the pattern, |dense - restricted| / |dense|. It does not measure the change of the video.
  entropy (nats): The entropy of the attention distribution; exp(entropy) is the effective number of keys.
  dist_t, dist_xy: The mean distance of the attended keys from the query, in latent frames and in tokens.
  text: >-
    In joint text-video attention, every query attends to the text whatever its pattern, and text queries attend to every key. Entropy, distances and offsets
    then describe only the attention to video keys.
pictures:
  looks:
    alt: Attention heat maps over the frames of a clip, one row per head, with the query token marked in cyan.
    caption: >-
      Attention maps of representative heads for one query token (inside the cyan frame) on the clip {{ clip }}. Columns are latent frames.
      The most global head has the highest entropy among those that do not prefer one frame.
  routing:
    alt: Grid of layers by heads with the letter of each head's pattern.
    caption: The attention pattern that routing.json assigns to each head. The legend gives the number of heads per pattern.
  kl:
    alt: Grid of layers by heads with the KL divergence for one pattern.
    caption: KL divergence of each head under this pattern, at its worst step. A head is local if its KL is below {{ tau }} (white line).
  kl-scatter:
    alt: 'Scatter plots with one point per head and pattern: KL against entropy and against distance.'
    caption: >-
      KL against attention entropy and mean attention distance, with one point per head and pattern, averaged over clips and steps. The scale is logarithmic
      above the dashed line at {{ tau }}.
  text-mass:
    alt: Attention mass on text tokens by layer, as points per head and a line for their mean.
    caption: The share of a video query's attention that goes to text tokens.
  offset-profile:
    alt: Attention mass against frame offset for representative heads, for the mean of all heads, and for uniform attention.
    caption: >-
      Attention mass on earlier (negative offset) and later latent frames. Each offset is averaged over the query frames for which it exists, so a curve
      need not sum to 1.
tables:
  means.csv: Statistics per head, averaged over clips, and the chosen pattern
  clips.csv: Statistics per clip, averaged over heads
  text.csv: Attention mass on text tokens
  heads.csv: All statistics, per clip and head
  summaries.csv: Error of each head under each pattern with summary keys
  profiles.csv: Attention mass by frame offset
