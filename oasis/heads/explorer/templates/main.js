// Connect the controls, the keyboard and the address to the view.

const MENUS = /** @type {const} */ (["grid", "pass", "sort", "colour", "outline", "scale"]);
/** @type {Record<string, Position | undefined>} */
const KEY_STEPS = {
  ArrowLeft: [0, 0, -1],
  ArrowRight: [0, 0, 1],
  ArrowUp: [0, -1, 0],
  ArrowDown: [0, 1, 0],
  PageUp: [-1, 0, 0],
  PageDown: [1, 0, 0],
};

/** Safari throws an error if a page changes its address more than 100 times in 30 seconds. */
const ADDRESS_DELAY_MS = 400;

/** @type {View} */
let current;
let addressTimer = 0;

/** @param {Partial<View>} changes */
function change(changes) {
  show(parseView(addressOf({ ...current, ...changes })), changes.query);
  if (!isFramed) addressTimer ||= setTimeout(updateAddress, ADDRESS_DELAY_MS);
}

function updateAddress() {
  addressTimer = 0;
  history.replaceState(null, "", `#${addressOf(current)}`);
}

/**
 * Show a view, and rebuild only the parts that differ from the last one.
 * @param {View} view
 * @param {Position} [clicked]
 */
async function show(view, clicked) {
  const previous = current;
  /** @param {(keyof View)[]} names */
  const differs = (...names) => names.some((name) => view[name] !== previous?.[name]);
  current = view;
  byId("explorer").setAttribute("aria-busy", "true");
  if (differs("grid")) Object.entries(menusOf(groupOf(view))).forEach(([id, labels]) => fillMenu(id, labels));
  if (differs("grid", "pass")) createHeads(view);
  if (differs("grid", "pass", "sort")) arrangeHeads(view);
  if (differs("grid", "pass", "sort", "colour", "budget")) labelHeads(view);
  if (differs("budget")) describeRouting(view);
  if (differs("grid", "pass", "layer", "head")) selectHead(view);
  if (differs("grid")) revealHead(view);
  showControls(view);

  const scene = await loadScene(view).catch((/** @type {Error} */ error) => error);
  if (view !== current) return; // the reader has moved on meanwhile
  if (scene instanceof Error) showFailure(view, scene);
  else showScene({ ...scene, clicked });
  byId("explorer").setAttribute("aria-busy", "false");
}

/** @param {View} view */
function showControls(view) {
  const { routings } = groupOf(view);
  for (const name of MENUS) control(name).value = String(view[name]);
  control("image").checked = view.image;
  control("budget").max = String(routings.length - 1);
  control("budget").valueAsNumber = routings.indexOf(routingOf(view));
  control("budget").setAttribute("aria-valuetext", view.budget);
}

/** @param {Position} step */
function moveHead([pages, rows, columns]) {
  const group = groupOf(current);
  const order = headOrder(current);
  const rowLength = group.heads * layersPerRow(group);
  const number = order[order.indexOf(headNumber(current)) + pages * group.heads + rows * rowLength + columns];
  if (number === undefined) return;
  change(headAt(group, number));
  headButtons[number].focus();
}

/** @param {Position} step */
function moveQuery(step) {
  const maps = mapsOf(current);
  const indices = latticeIndices(maps, current.query);
  change({ query: latticeAxes(maps).map((stored, axis) => stored[indices[axis] + step[axis]] ?? current.query[axis]) });
}

/**
 * @param {string} id
 * @param {(step: Position) => void} move
 */
function onArrowKeys(id, move) {
  byId(id).onkeydown = (event) => {
    const step = KEY_STEPS[event.key];
    if (!step || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    move(step);
  };
}

function start() {
  byId("explorer").hidden = false;
  const grids = data.groups.map(({ name }) => name);
  const passes = data.recordings.map(({ label }) => label);
  fillMenu("grid", grids, range(grids.length));
  fillMenu("pass", passes, range(passes.length));
  for (const name of MENUS) control(name).onchange = () => change({ [name]: control(name).value });
  control("image").onchange = () => change({ image: control("image").checked });
  control("budget").oninput = () => change({ budget: groupOf(current).routings[control("budget").valueAsNumber].name });
  byId("save-routing").onclick = () => saveRouting(current);
  byId("save-view").onclick = () => saveView(current);
  byId("copy-close").onclick = () => copyDialog().close();
  onArrowKeys("heads", moveHead);
  onArrowKeys("frames", moveQuery);
  addEventListener("resize", () => show(current));
  addEventListener("hashchange", () => show(parseView(location.hash.slice(1))));
  show(parseView(location.hash.slice(1)));
}

start();
