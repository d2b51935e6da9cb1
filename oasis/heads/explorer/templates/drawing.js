// Draw a scene on canvases, for the page and for the saved figure alike.

const QUERY_COLOR = "#00e5ff";
const MAX_ASPECT = 8;

/**
 * Return a frame's width divided by its height.
 * @param {Scene} scene
 */
function aspectOf({ images: [image], maps: { grid } }) {
  return image ? image.width / image.height : clamp(grid.w / grid.h, 1 / MAX_ASPECT, MAX_ASPECT);
}

/**
 * Return the corner of the token grid, and the size of a token, on a frame of some size.
 * @param {LayerMaps} maps
 * @param {Pick<DOMRect, "width" | "height">} frame
 */
function geometryOf({ grid, placement }, frame) {
  const [top, left, height, width] = placement.box;
  return {
    top: top * frame.height,
    left: left * frame.width,
    tokenHeight: (height * frame.height) / grid.h,
    tokenWidth: (width * frame.width) / grid.w,
  };
}

/**
 * @param {Uint8ClampedArray} bytes
 * @param {number} pixel
 * @param {number} color An index into the colour scale.
 * @param {number} opacity
 */
function setHeat(bytes, pixel, color, opacity = 1) {
  for (let channel = 0; channel < 3; channel++) bytes[4 * pixel + channel] = data.heatColors[color][channel];
  bytes[4 * pixel + 3] = 255 * opacity;
}

/**
 * Return the heat map of one frame with a pixel per cell. Over an image, low attention is translucent.
 * @param {Scene} scene
 * @param {number} t
 */
function heatMap(scene, t) {
  const { view, maps, row, images } = scene;
  const { rows, columns } = cellsOf(maps);
  const pixels = new ImageData(columns, rows);
  const bytes = pixels.data;
  row.weights.subarray(t * rows * columns, (t + 1) * rows * columns).forEach((weight, cell) => {
    if (Number.isNaN(weight)) return; // outside the query's window
    const heat = SCALES[view.scale].heat(weight / (row.peak || 1));
    setHeat(bytes, cell, Math.round(255 * heat), view.image && images.length ? 0.35 + 0.9 * heat : 1);
  });
  const canvas = newCanvas(columns, rows);
  contextOf(canvas).putImageData(pixels, 0, 0);
  return canvas;
}

/**
 * @param {Scene} scene
 * @param {Position} key
 */
function weightAt({ maps, row }, [t, y, x]) {
  const { rows, columns } = cellsOf(maps);
  const { pool } = maps.lattice;
  return row.weights[(t * rows + Math.floor(y / pool)) * columns + Math.floor(x / pool)];
}

/**
 * Return the start and length of each run of consecutive positions. A window that wraps around a border has two.
 * @param {number[]} positions
 */
function runsOf(positions) {
  const starts = positions.filter((position, index) => positions[index - 1] !== position - 1);
  const ends = positions.filter((position, index) => positions[index + 1] !== position + 1);
  return starts.map((start, index) => [start, ends[index] - start + 1]);
}

/**
 * Draw one frame with its attention, the pattern's outline and the query.
 * @param {HTMLCanvasElement} canvas
 * @param {Scene} scene
 * @param {number} t
 */
function drawFrame(canvas, scene, t) {
  const { view, maps, images, outline } = scene;
  const context = contextOf(canvas);
  const { top, left, tokenHeight, tokenWidth } = geometryOf(maps, canvas);
  if (view.image && images.length) context.drawImage(images[t], 0, 0, canvas.width, canvas.height);
  context.imageSmoothingEnabled = false;
  const { w, h } = maps.grid;
  const { pool } = maps.lattice;
  context.drawImage(heatMap(scene, t), 0, 0, w / pool, h / pool, left, top, w * tokenWidth, h * tokenHeight);

  context.lineWidth = Math.max(Math.sqrt(canvas.width + canvas.height) / 12, 1.5);
  context.shadowColor = "black"; // keeps the marks visible on bright maps
  context.shadowOffsetX = context.shadowOffsetY = context.lineWidth / 2;
  const [frames, rows, columns] = outline.keys;
  if (frames.includes(t)) {
    const inset = context.lineWidth / 2;
    context.strokeStyle = "#5dff8f";
    for (const [row, height] of runsOf(rows)) {
      for (const [column, width] of runsOf(columns)) {
        const [x, y] = [left + column * tokenWidth + inset, top + row * tokenHeight + inset];
        context.strokeRect(x, y, width * tokenWidth - 2 * inset, height * tokenHeight - 2 * inset);
      }
    }
  }
  if (view.query[0] === t) {
    const radius = clamp(0.9 * tokenWidth, 3 * context.lineWidth, 6 * context.lineWidth);
    context.strokeStyle = QUERY_COLOR;
    context.beginPath();
    context.arc(...centreOf(maps, canvas, view.query), radius, 0, 2 * Math.PI);
    context.stroke();
  }
}

/**
 * @param {LayerMaps} maps
 * @param {HTMLCanvasElement} canvas
 * @param {Position} token
 * @returns {[x: number, y: number]}
 */
function centreOf(maps, canvas, [, y, x]) {
  const { top, left, tokenHeight, tokenWidth } = geometryOf(maps, canvas);
  return [left + (x + 0.5) * tokenWidth, top + (y + 0.5) * tokenHeight];
}

/**
 * Mark the stored queries of a frame unless all are stored, and join the last click to the query that it snapped to.
 * @param {HTMLCanvasElement} canvas
 * @param {Scene} scene
 * @param {number} t
 */
function drawLattice(canvas, { view, maps, clicked }, t) {
  const context = contextOf(canvas);
  context.shadowColor = "transparent";
  const { lattice } = maps;
  const side = 2 * devicePixelRatio;
  if (lattice.t.includes(t) && lattice.y.length * lattice.x.length < maps.grid.h * maps.grid.w) {
    context.fillStyle = QUERY_COLOR;
    for (const token of lattice.y.flatMap((y) => lattice.x.map((x) => [t, y, x]))) {
      const [x, y] = centreOf(maps, canvas, token);
      context.fillRect(x - side / 2, y - side / 2, side, side);
    }
  }
  if (clicked?.[0] === t && view.query[0] === t) {
    context.strokeStyle = QUERY_COLOR;
    context.setLineDash([side, side]);
    context.beginPath();
    context.moveTo(...centreOf(maps, canvas, clicked));
    context.lineTo(...centreOf(maps, canvas, view.query));
    context.stroke();
  }
}

/**
 * Draw the colour scale with the weights at its ends and its middle.
 * @param {HTMLCanvasElement} canvas
 * @param {Scene} scene
 * @param {string} textColor
 */
function drawColourBar(canvas, { view, row }, textColor) {
  const step = 3;
  Object.assign(canvas, { width: step * data.heatColors.length, height: 64 });
  const context = contextOf(canvas);
  data.heatColors.forEach((color, index) => {
    context.fillStyle = `rgb(${color})`;
    context.fillRect(step * index, 0, step, 24);
  });
  context.fillStyle = textColor;
  context.font = "28px system-ui, sans-serif";
  /** @type {CanvasTextAlign[]} */
  const alignments = ["left", "center", "right"];
  alignments.forEach((alignment, index) => {
    const weight = formatWeight(row.peak * SCALES[view.scale].weight(index / 2));
    context.textAlign = alignment;
    context.fillText(alignment === "right" ? `${weight} per key` : weight, (canvas.width * index) / 2, 55);
  });
  return canvas;
}
