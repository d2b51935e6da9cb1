// Load heads and frames on demand. ../storage.py defines the format.

const CACHE_ENTRIES = 64;
/** @type {Map<string, Promise<any>>} */
const cache = new Map();

/**
 * @template T
 * @param {string} name
 * @param {() => Promise<T>} load
 * @returns {Promise<T>}
 */
function cached(name, load) {
  const entry = cache.get(name) ?? load();
  cache.delete(name); // so that the least recently used entry comes first
  cache.set(name, entry);
  if (cache.size > CACHE_ENTRIES) cache.delete([...cache.keys()][0]);
  return entry;
}

/** @param {string} base64 */
function bytesOf(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length);
  for (let index = 0; index < text.length; index++) bytes[index] = text.charCodeAt(index);
  return bytes;
}

/**
 * @param {string} name
 * @returns {Promise<string>}
 */
function readHeadFile(name) {
  const path = `${name}.js`;
  return new Promise((resolve, reject) => {
    const script = element("script");
    script.onload = script.onerror = () => {
      script.remove();
      if (script.encodedHead) resolve(script.encodedHead);
      else reject(new Error(`${path} cannot be loaded. Open this page from disk, with the files of its folder.`));
    };
    script.src = path;
    document.head.append(script);
  });
}

/** @param {View} view */
function loadHead(view) {
  const name = `pass${view.pass}-layer${groupOf(view).layers[view.layer]}-head${view.head}`;
  return cached(name, async () => {
    const encoded = document.getElementById(name)?.textContent ?? (await readHeadFile(name));
    const compressed = new Response(bytesOf(encoded)).body;
    return new Response(compressed?.pipeThrough(new DecompressionStream("deflate"))).arrayBuffer();
  });
}

/** @param {View} view */
function loadImages(view) {
  /** @param {number} frame */
  const load = async (frame) => {
    const image = new Image();
    image.src = `data:image/jpeg;base64,${data.recordings[view.pass].images[frame]}`;
    await image.decode();
    return createImageBitmap(image);
  };
  const { frames } = mapsOf(view).placement;
  return cached(`pass${view.pass}-frames${frames}`, () => Promise.all(frames.map(load)));
}

/**
 * Return the rows and columns of a frame after pooling.
 * @param {Pick<LayerMaps, "grid"> & Record<"lattice", Pick<Windows, "pool">>} maps
 */
function cellsOf({ grid, lattice }) {
  return { rows: Math.ceil(grid.h / lattice.pool), columns: Math.ceil(grid.w / lattice.pool) };
}

/**
 * @param {ArrayBuffer} head
 * @param {LayerMaps} maps
 * @param {Position} query
 * @returns {Row}
 */
function decodeRow(head, maps, query) {
  const { grid, lattice, outlines, windows } = maps;
  const [t, y, x] = latticeIndices(maps, query);
  const index = (t * lattice.y.length + y) * lattice.x.length + x;
  const queries = lattice.t.length * lattice.y.length * lattice.x.length;
  const floats = 1 + grid.t + outlines.length;
  const [peak, ...masses] = new Float32Array(head, 4 * floats * index, floats);

  const { rows, columns } = windows ? cellsOf({ grid: windows.largest, lattice: windows }) : cellsOf(maps);
  const cells = (windows?.largest ?? grid).t * rows * columns;
  const differences = new Uint8Array(head, 4 * floats * queries + cells * index, cells);
  let level = 0;
  const stored = new Float32Array(differences).map((difference) => {
    level = (level + difference) % data.levels;
    return level === data.levels - 1 ? 0 : peak * 2 ** (-level / data.levelsPerOctave);
  });
  const weights = windows ? placeInGrid(stored, windows, index, grid) : stored;
  return { weights, peak, frameMasses: masses.slice(0, grid.t), patternMasses: masses.slice(grid.t) };
}

/**
 * Return the weights of a query's window at their places in the grid, and NaN elsewhere.
 * @param {Float32Array} stored
 * @param {Windows} windows
 * @param {number} query
 * @param {LayerMaps["grid"]} grid
 */
function placeInGrid(stored, { keys, of_query, largest, pool }, query, grid) {
  const cells = cellsOf({ grid: largest, lattice: { pool } });
  const weights = new Float32Array(grid.t * grid.h * grid.w).fill(NaN);
  const [frames, rows, columns] = keys[of_query[query]] ?? [[], [], []];
  frames.forEach((frame, t) =>
    rows.forEach((row, y) =>
      columns.forEach((column, x) => {
        const cell = (t * cells.rows + Math.floor(y / pool)) * cells.columns + Math.floor(x / pool);
        weights[(frame * grid.h + row) * grid.w + column] = stored[cell];
      }),
    ),
  );
  return weights;
}

/**
 * Load all that a view shows.
 * @param {View} view
 * @returns {Promise<Scene>}
 */
async function loadScene(view) {
  const [head, images] = await Promise.all([loadHead(view), loadImages(view)]);
  const maps = mapsOf(view);
  const row = decodeRow(head, maps, view.query);
  const indices = latticeIndices(maps, view.query);
  const outlines = maps.outlines.map(([name, axes], pattern) => ({
    name,
    keys: axes.map((keysByQuery, axis) => keysByQuery[indices[axis]]),
    mass: row.patternMasses[pattern],
  }));
  const wanted = view.outline === "routed" ? routedPattern(view) : view.outline;
  const none = { name: "", keys: [[], [], []], mass: Math.max(...row.patternMasses) };
  return { view, maps, row, images, outline: outlines.find(({ name }) => name === wanted) ?? none };
}
