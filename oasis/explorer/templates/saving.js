// Save the slider's routing, and the view as a figure.

/** Sizes of the saved figure in pixels. Its width fills a page of a paper at 300 dpi. */
const FIGURE = { width: 2100, gap: 12, line: 44, maxColumns: 5, maxFrameHeight: 1400 };

/**
 * @param {string} name
 * @param {Blob} content
 */
function download(name, content) {
  const link = Object.assign(element("a"), { download: name, href: URL.createObjectURL(content) });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** @param {View} view */
function saveRouting(view) {
  download("routing.json", new Blob([routingOf(view).file], { type: "application/json" }));
}

/**
 * Return the frames, a caption and the colour scale on white, whatever the window's size and theme.
 * @param {Scene} scene
 */
function drawFigure(scene) {
  const { view, maps } = scene;
  const { gap, line } = FIGURE;
  const rows = Math.ceil(maps.grid.t / FIGURE.maxColumns);
  const columns = Math.ceil(maps.grid.t / rows);
  const width = Math.floor(Math.min((FIGURE.width - gap) / columns - gap, FIGURE.maxFrameHeight * aspectOf(scene)));
  const height = Math.round(width / aspectOf(scene));
  const bottom = gap + rows * (height + line + gap);
  const caption = [
    `${data.model}, ${data.recordings[view.pass].label}. ${headTitle(view)}.`,
    `${querySummary(scene)} ${poolingNote(maps)}`,
  ];
  const bar = drawColourBar(element("canvas"), scene, "black");

  const figure = newCanvas(FIGURE.width, bottom + bar.height + caption.length * line + 2 * gap);
  const context = contextOf(figure);
  context.fillStyle = "white";
  context.fillRect(0, 0, figure.width, figure.height);
  context.fillStyle = "black";
  context.font = "30px system-ui, sans-serif";
  for (const t of range(maps.grid.t)) {
    const frame = newCanvas(width, height);
    const left = gap + (t % columns) * (width + gap);
    const top = gap + Math.floor(t / columns) * (height + line + gap);
    drawFrame(frame, scene, t);
    context.drawImage(frame, left, top);
    context.fillText(frameCaption(scene, t), left, top + height + line - gap, width);
  }
  context.drawImage(bar, gap, bottom);
  caption.forEach((text, index) => {
    context.fillText(text, gap, bottom + bar.height + (index + 1) * line, figure.width - 2 * gap);
  });
  return figure;
}

/** @param {View} view */
async function saveView(view) {
  const name = `layer${view.layer}-head${view.head}-query${view.query.join("-")}.png`;
  drawFigure(await loadScene(view)).toBlob((content) => content && download(name, content));
}
