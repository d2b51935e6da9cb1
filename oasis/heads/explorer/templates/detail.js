// The chosen head: its attention over all frames, and the texts around it.

/** @type {(maps: LayerMaps, t: number) => string} */
const frameName = ({ placement, token_frames }, t) =>
  placement.frames.length ? `frame ${placement.frames[t]}` : `token frame ${token_frames?.[t] ?? t}`;
/** @type {(maps: LayerMaps, token: Position) => string} */
const tokenName = (maps, [t, y, x]) => `${frameName(maps, t)}, row ${y}, column ${x}`;
/** @type {(scene: Scene, t: number) => string} */
const frameCaption = ({ maps, row }, t) => `${frameName(maps, t)}: ${formatMass(row.frameMasses[t])}`;
/** @param {View} view */
const headTitle = (view) => `Layer ${layerLabel(groupOf(view), view.layer)}, head ${view.head}: ${routedPattern(view)}`;

/** @param {Scene} scene */
function querySummary({ view, maps, row, outline, clicked }) {
  const hasSnapped = clicked && String(clicked) !== String(view.query);
  const offGrid = 1 - row.frameMasses.reduce((sum, mass) => sum + mass);
  const otherTokens = offGrid > 0.0005 ? `, including ${formatMass(offGrid)} on text or class tokens` : "";
  const query = `Query ${hasSnapped ? "snapped to" : "at"} ${tokenName(maps, view.query)}.`;
  if (!row.peak && !outline.mass) return `${query} The model's mask hides every key from it.`;
  if (!outline.name) return `${query} The head keeps all of its attention${otherTokens}.`;
  return `${query} ${formatMass(outline.mass)} of its attention is inside ${outline.name} (green)${otherTokens}.`;
}

/** @param {LayerMaps} maps */
function poolingNote({ lattice, windows, grid }) {
  const { pool } = windows ?? lattice;
  return pool > 1 ? `Keys are pooled over ${Math.min(pool, grid.h)}x${Math.min(pool, grid.w)} tokens.` : "";
}

/** @param {Scene} scene */
function storageNote({ view, maps }) {
  const { grid } = maps;
  const queries = latticeAxes(maps).map((stored) => stored.length);
  const rounding = Math.round(100 * (2 ** (0.5 / data.levelsPerOctave) - 1));
  return [
    `Shown: ${data.recordings[view.pass].label}.`,
    maps.placement.note,
    maps.windows ? "This layer attends within windows; the query's own is drawn where it lies." : "",
    `${queries.join("x")} of ${grid.t}x${grid.h}x${grid.w} queries are stored.`,
    poolingNote(maps) || "Keys are not pooled.",
    `Single weights are rounded by up to ${rounding}%; sums are exact.`,
  ].join(" ");
}

/**
 * Return the token under the pointer, which may lie outside the grid.
 * @param {MouseEvent} event
 * @param {LayerMaps} maps
 * @param {number} t
 */
function tokenAt(event, maps, t) {
  const frame = /** @type {Element} */ (event.target).getBoundingClientRect();
  const { top, left, tokenHeight, tokenWidth } = geometryOf(maps, frame);
  const y = Math.floor((event.clientY - frame.top - top) / tokenHeight);
  const x = Math.floor((event.clientX - frame.left - left) / tokenWidth);
  return [t, y, x];
}

/**
 * @param {Scene} scene
 * @param {Position} key
 */
function showWeight(scene, key) {
  const { maps, row } = scene;
  const [, y, x] = key;
  const isOnGrid = y >= 0 && y < maps.grid.h && x >= 0 && x < maps.grid.w;
  const weight = weightAt(scene, key);
  const smallest = row.peak * 2 ** (-(data.levels - 2) / data.levelsPerOctave);
  const tiny = Number.isNaN(weight) ? "outside the query's window" : `below ${formatWeight(smallest)}`;
  const text = weight ? formatWeight(weight) : tiny;
  byId("readout").textContent = isOnGrid ? `${tokenName(maps, key)}: ${text}` : "";
}

/** @param {Scene} scene */
function showFrames(scene) {
  const { maps } = scene;
  const frames = byId("frames");
  const columns = Math.ceil(Math.sqrt(maps.grid.t));
  const width = Math.round(
    Math.max(frames.clientWidth / columns, 200) * devicePixelRatio * Math.min(aspectOf(scene), 1),
  );
  frames.style.setProperty("--columns", String(columns));
  frames.style.setProperty("--aspect", String(aspectOf(scene)));
  if (frames.children.length !== maps.grid.t) {
    frames.replaceChildren(
      ...range(maps.grid.t).map(() => element("figure", element("canvas"), element("figcaption"))),
    );
  }
  frames.querySelectorAll("figcaption").forEach((caption, t) => caption.replaceChildren(frameCaption(scene, t)));
  frames.querySelectorAll("canvas").forEach((canvas, t) => {
    Object.assign(canvas, { width, height: Math.round(width / aspectOf(scene)) }); // also clears it
    drawFrame(canvas, scene, t);
    drawLattice(canvas, scene, t);
    canvas.onclick = (event) => change({ query: tokenAt(event, maps, t) });
    canvas.onmousemove = (event) => showWeight(scene, tokenAt(event, maps, t));
  });
}

/** @param {Scene} scene */
function showScene(scene) {
  const { view, maps } = scene;
  showFrames(scene);
  drawColourBar(/** @type {HTMLCanvasElement} */ (byId("colour-bar")), scene, getComputedStyle(document.body).color);
  byId("head-title").textContent = headTitle(view);
  byId("query-summary").textContent = querySummary(scene);
  byId("storage-note").textContent = storageNote(scene);
  byId("readout").textContent = "";
  control("image").disabled = !scene.images.length;
  const statistics = groupOf(view).statistics.map(({ name, values }) => [name, String(values[headNumber(view)])]);
  const rows = [["module", maps.module], ...statistics];
  byId("head-statistics").replaceChildren(
    ...rows.map(([name, value]) => element("tr", element("th", name), element("td", value))),
  );
}

/**
 * @param {View} view
 * @param {Error} error
 */
function showFailure(view, error) {
  byId("frames").replaceChildren();
  byId("head-statistics").replaceChildren();
  byId("head-title").textContent = headTitle(view);
  byId("query-summary").textContent = `This head cannot be shown: ${error.message}`;
}
