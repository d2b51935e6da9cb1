"""What the reader of docs/reduced-models.md brings: the network and the clips of docs/redundancy.md."""

import redundancy_page

FILES = redundancy_page.FILES
