// Save the slider's routing, and the view as a figure.

/** Sizes of the saved figure in pixels. Its width fills a page of a paper at 300 dpi. */
const FIGURE = { width: 2100, gap: 12, line: 44, maxColumns: 5, maxFrameHeight: 1400 };

/**
 * A sandbox drops downloads without telling the page. Frames can have one, and a server can impose one on a whole tab,
 * as Jupyter does. The page then has no origin.
 */
const mayBeSandboxed = isFramed || (window.origin === "null" && location.protocol !== "file:");

const copyDialog = () => /** @type {HTMLDialogElement} */ (byId("copy"));

/**
 * Show what a download holds, in case the download was dropped.
 * @param {string} advice
 * @param {HTMLElement} content
 */
function offerCopy(advice, content) {
  byId("copy-advice").textContent = `This viewer may block downloads. If no file was saved, ${advice}`;
  byId("copy-content").replaceChildren(content);
  copyDialog().showModal();
}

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
  const { file, fileName } = routingOf(view);
  download(fileName, new Blob([file], { type: "application/json" }));
  if (!mayBeSandboxed) return;
  const text = Object.assign(element("textarea"), { value: file, readOnly: true, rows: 16, ariaLabel: fileName });
  offerCopy(`copy this text with Ctrl+C or ⌘C, and paste it into a file named ${fileName}.`, text);
  text.select();
  text.scrollTop = 0;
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
  const name = `layer${groupOf(view).numbers[view.layer]}-head${view.head}-query${view.query.join("-")}.png`;
  const figure = drawFigure(await loadScene(view));
  figure.toBlob((content) => content && download(name, content));
  if (!mayBeSandboxed) return;
  const image = Object.assign(new Image(), { src: figure.toDataURL(), alt: headTitle(view) });
  offerCopy("right-click this image to copy or save it.", image);
}
