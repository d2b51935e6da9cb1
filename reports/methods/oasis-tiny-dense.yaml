name: oasis-tiny-dense
title: OASIS tiny
venue: ''
link: ''
parameters: 5066832
kind: ours
ran_by: oasis upscale
note: A demonstration model that does not compete with published methods.
