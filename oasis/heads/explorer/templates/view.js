// The reader's choices, and their form in the address.

/** @type {ExplorerData} */
const data = JSON.parse(byId("explorer-data").textContent ?? "");

const LOG_DECADES = 3;
/**
 * Colour scales: from a weight relative to the row's largest to a heat in 0..1, and back.
 * @type {Record<string, Record<"heat" | "weight", (value: number) => number>>}
 */
const SCALES = {
  sqrt: { heat: Math.sqrt, weight: (heat) => heat ** 2 },
  log: {
    heat: (weight) => Math.max(1 + Math.log10(weight) / LOG_DECADES, 0),
    weight: (heat) => 10 ** (LOG_DECADES * (heat - 1)),
  },
  linear: { heat: (weight) => weight, weight: (heat) => heat },
};

/** @param {View} view */
const groupOf = (view) => data.groups[view.grid];
/** @param {Pick<View, "grid" | "pass" | "layer">} view */
const mapsOf = ({ grid, pass, layer }) => data.recordings[pass].layers[data.groups[grid].layers[layer]];
/** @param {View} view */
const headNumber = (view) => view.layer * groupOf(view).heads + view.head;
/** @type {(group: Group, number: number) => Pick<View, "layer" | "head">} */
const headAt = (group, number) => ({ layer: Math.floor(number / group.heads), head: number % group.heads });
/** @type {(group: Group, layer: number) => string} */
const layerLabel = ({ numbers, names }, layer) => `${numbers[layer]}${names[layer] ? ` (${names[layer]})` : ""}`;
/** @param {View} view */
const routingOf = (view) => /** @type {Routing} */ (groupOf(view).routings.find(({ name }) => name === view.budget));
/** @param {View} view */
const routedPattern = (view) => groupOf(view).patterns[routingOf(view).patterns[headNumber(view)]].name;
/** @param {LayerMaps} maps */
const latticeAxes = ({ lattice }) => [lattice.t, lattice.y, lattice.x];
/** @type {(maps: LayerMaps, query: Position) => number[]} */
const latticeIndices = (maps, query) => latticeAxes(maps).map((stored, axis) => stored.indexOf(query[axis]));

/**
 * Return the entries of each menu; the first is the default.
 * @param {Group} group
 */
function menusOf(group) {
  const statistics = group.statistics.map(({ name }) => name);
  return {
    sort: ["layer", ...statistics],
    colour: ["pattern", ...statistics],
    outline: ["routed", ...group.patterns.slice(1).map(({ name }) => name)],
    scale: Object.keys(SCALES),
  };
}

/**
 * Return the most central stored position along an axis, if possible not on the border of a window.
 * @param {LayerMaps} maps
 * @param {number} axis
 */
function initialQuery(maps, axis) {
  const stored = latticeAxes(maps)[axis];
  const inner = stored.filter((position, index) =>
    maps.outlines.every(
      ([, axes]) => axes[axis][index].length < 3 || axes[axis][index].slice(1, -1).includes(position),
    ),
  );
  const candidates = inner.length ? inner : stored;
  return candidates[Math.floor((candidates.length - 1) / 2)];
}

/**
 * Return the stored query nearest to a position.
 * @param {LayerMaps} maps
 * @param {Position} position
 */
function snap(maps, position) {
  return latticeAxes(maps).map((stored, axis) => {
    if (!Number.isFinite(position[axis])) return initialQuery(maps, axis);
    const distances = stored.map((value) => Math.abs(value - position[axis]));
    return stored[distances.indexOf(Math.min(...distances))];
  });
}

/**
 * Return the view of an address. Missing and invalid values take their default.
 * @param {string} address
 * @returns {View}
 */
function parseView(address) {
  const given = new URLSearchParams(address);
  /** @type {<T>(name: string, allowed: T[], initial?: number) => T} */
  const choose = (name, allowed, initial = 0) =>
    allowed.find((value) => String(value) === given.get(name)) ?? allowed[initial];

  const grid = choose("grid", range(data.groups.length));
  const pass = choose("pass", range(data.recordings.length));
  const group = data.groups[grid];
  const initial = headAt(group, group.initialHead);
  const layer = choose("layer", range(group.layers.length), initial.layer);
  const budgets = group.routings.map(({ name }) => name);
  const menus = menusOf(group);
  return {
    grid,
    pass,
    layer,
    head: choose("head", range(group.heads), initial.head),
    query: snap(mapsOf({ grid, pass, layer }), (given.get("query") ?? "").split(",").map(parseFloat)),
    budget: choose("budget", budgets, group.initialRouting),
    sort: choose("sort", menus.sort),
    colour: choose("colour", menus.colour),
    outline: choose("outline", menus.outline),
    scale: choose("scale", menus.scale),
    image: choose("image", [true, false]),
  };
}

/** @param {Partial<View>} view */
function addressOf(view) {
  const entries = Object.entries(view).map(([name, value]) => [name, String(value)]);
  return new URLSearchParams(entries).toString().replaceAll("%2C", ",");
}
