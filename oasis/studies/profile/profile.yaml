title: Attention heads of {{ model }}
question: >-
  What does every head look at, and which pattern suffices for it? Chosen from {{ clips }} clip{{ "" if clips == 1 else "s" }}, token grid {{ grid }} (frames x
  rows x columns); other clips or sizes may give some heads another pattern. Whether the upscaled video stays the same is another question.
answer: |
  {% set sights = {"global": "keep the whole clip", "frame": "see only their own frame", "neighbour": "see only the frames around them"} %}
  Of {{ heads }} heads,
  {% for pattern, count in kinds %}{{ count }} {{ sights.get(pattern.kind, "see only their surroundings") }}{{ "" if loop.last else ", " }}{% endfor %};
  attention then costs {{ ratio | form(".0%") }} of what it did.
findings: |
  shown: Left to themselves, {{ inside }} of {{ heads }} heads have more than half of their attention inside some pattern;
  {{ specialised }} prefer one (kl_rel below {{ threshold }}), which a head can do that looks mostly elsewhere.

  {% if cost.chosen.any() %}
  limit: {{ cost.sentences() | join(". ") }}.

  {% endif %}
  {% if text %}
  shown: The {{ text }} text tokens, which every pattern keeps, get {{ text_mass | form(".1%") }} of the attention.

  {% endif %}
terms:
  frame, window-AxC: >-
    Patterns: every token of the query's own frame; the query's cell of A rows by C columns at the same place in every frame.
  KL (nats): >-
    -log(attention mass inside the pattern), averaged over queries: 0 if everything the head looks at is inside, 0.69 if half of it is, for every query.
  kl_rel: >-
    KL over that of a uniform head, which looks at all tokens alike: 1 is what such a head scores, 0 a head that never looks outside, above 1 one that avoids
    the pattern. A pattern that holds every token of the clip has none.
  mass: Attention mass inside the pattern, averaged over queries.
  out_err: >-
    Relative change of the head's own output when it is cut to the pattern, |full - cut| / |full|. It does not say what happens to the picture.
  entropy (nats): Spread of the attention over keys; exp(entropy) is the number of equally used keys with that entropy.
  dist_t, dist_xy: Mean distance of the attended keys from the query, in latent frames and in tokens.
  text: >-
    Where text and video attend to one another, every query sees the text, whatever its pattern, and text sees everything. Entropy, distances and offsets are
    then about the attention to the video's keys alone.
pictures:
  looks:
    alt: Frames of a clip under heat maps of attention, one row per head, the query token marked in cyan.
    caption: >-
      Clip {{ clip }}. Bright: what the head takes in at the cyan spot. Brightness is scaled row by row.
  routing:
    alt: Map of layers by heads with the letter of the pattern chosen for each head.
    caption: The pattern of every head in routing.json.
  kl:
    alt: Map of layers by heads with KL to a pattern, as a share of that of a uniform head.
    caption: '0: the head looks only inside the pattern. 1: it looks at all tokens alike. All patterns have the same colours.'
  kl-scatter:
    alt: 'Scatter plots, a point per head and pattern: KL against entropy, and against distances.'
    caption: Is low KL more than low entropy? Heads of equal entropy can lie inside a pattern or outside it.
  text-mass:
    alt: Points and a line of attention mass on text by layer.
    caption: How much of a video query's attention goes to the text tokens.
  offset-profile:
    alt: Lines of attention mass against frame offset for typical heads, all heads, and a uniform head.
    caption: >-
      Attention to frames before (left of 0) and after the query's. Every offset is a mean over the query frames that have a frame there, so a line need not sum
      to 1.
tables:
  means.csv: 'Every head: means over clips, and the pattern chosen'
  clips.csv: 'Every clip: means over heads'
  text.csv: Attention mass on text
  heads.csv: All statistics, clip by clip
  profiles.csv: Attention mass by frame offset
