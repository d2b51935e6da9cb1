// All heads at a glance, and the routing that the slider selects.

/** @type {HTMLButtonElement[]} The button of each head, by its number. */
let headButtons = [];

/** @type {(view: View, name: string) => number[] | undefined} */
const statisticOf = (view, name) => groupOf(view).statistics.find((statistic) => statistic.name === name)?.values;
/** @param {number} value */
const formatStatistic = (value) =>
  value && Math.abs(value) < 0.01 ? value.toExponential(0) : String(Number(value.toPrecision(2)));

/**
 * Return a head's mean attention by offset from the query, in its own frame and in the others.
 * @param {LayerMaps} maps
 * @param {number} head
 */
function thumbnail({ grid, windows, thumbnails }, head) {
  const { h, w } = windows?.largest ?? grid;
  const [height, width] = [h, w].map((side) => 2 * Math.min(data.thumbnailRadius, side - 1) + 1);
  const colors = bytesOf(thumbnails[head]);
  const totalWidth = (colors.length / (height * width)) * (width + 1) - 1; // with a gap between the panels
  const bytes = new Uint8ClampedArray(4 * height * totalWidth);
  colors.forEach((color, index) => {
    const y = Math.floor(index / width) % height;
    const x = Math.floor(index / (height * width)) * (width + 1) + (index % width);
    setHeat(bytes, y * totalWidth + x, color);
  });
  const canvas = newCanvas(totalWidth, height);
  contextOf(canvas).putImageData(new ImageData(bytes, totalWidth), 0, 0);
  // Hundreds of canvases on the page would slow down every repaint.
  return Object.assign(new Image(), { src: canvas.toDataURL(), alt: "" });
}

/** @param {View} view */
function createHeads(view) {
  const group = groupOf(view);
  headButtons = range(group.layers.length * group.heads).map((number) => {
    const { layer, head } = headAt(group, number);
    const button = element("button", thumbnail(mapsOf({ ...view, layer }), head), element("span"));
    button.onclick = () => change({ layer, head });
    return button;
  });
  const { grid, windows } = mapsOf(view);
  const isVideo = (windows?.largest ?? grid).t > 1;
  const panels = isVideo ? ", in the query's frame (left) and in the others (right)" : "";
  byId("heads").classList.toggle("single-frame", !isVideo);
  byId("thumbnail-hint").textContent =
    `Each map is a head's mean attention within ${data.thumbnailRadius} tokens of the query${panels}.`;
}

/**
 * Return the numbers of the heads by layer, or by a statistic with the largest first.
 * @param {View} view
 */
function headOrder(view) {
  const values = statisticOf(view, view.sort);
  return range(headButtons.length).sort((a, b) => (values ? values[b] - values[a] : a - b));
}

/**
 * Return how many layers share a row, so that a deep model with few heads fits on the screen.
 * @param {Group} group
 */
function layersPerRow({ layers, heads }) {
  return clamp(Math.floor(12 / heads), 1, Math.ceil(layers.length / 8));
}

/** @param {View} view */
function arrangeHeads(view) {
  const { heads, numbers } = groupOf(view);
  const blocks = range(layersPerRow(groupOf(view)));
  const isByLayer = view.sort === "layer";
  const header = [isByLayer ? "layer" : "rank", ...range(heads).map((head) => (isByLayer ? `h${head}` : ""))];
  const cells = blocks.flatMap(() => header.map((label) => element("span", label)));
  byId("heads").style.gridTemplateColumns = blocks.map(() => `max-content repeat(${heads}, var(--head))`).join(" ");
  headOrder(view).forEach((number, rank) => {
    if (rank % heads === 0) cells.push(element("span", String(isByLayer ? numbers[rank / heads] : rank + 1)));
    cells.push(headButtons[number]);
  });
  byId("heads").replaceChildren(...cells);
}

/**
 * Return the colour of each head, and the legend as pairs of text and colour.
 * @param {View} view
 */
function headColors(view) {
  const values = statisticOf(view, view.colour);
  if (values) {
    const [low, high] = [Math.min(...values), Math.max(...values)];
    /** @param {number} value */
    const color = (value) => `rgb(${data.statisticColors[Math.round((255 * (value - low)) / (high - low || 1))]})`;
    const ticks = range(5).map((tick) => low + ((high - low) * tick) / 4);
    return { colors: values.map(color), legend: ticks.map((value) => [formatStatistic(value), color(value)]) };
  }
  const { patterns } = groupOf(view);
  const routing = routingOf(view);
  const legend = patterns.flatMap(({ name, color }, pattern) => {
    const count = routing.patterns.filter((chosen) => chosen === pattern).length;
    return count ? [[`${routing.letters[routing.patterns.indexOf(pattern)]} ${name}: ${count}`, color]] : [];
  });
  return { colors: routing.patterns.map((pattern) => patterns[pattern].color), legend };
}

/**
 * Mark each head with its pattern, and with its change from the routing at which the slider started.
 * @param {View} view
 */
function labelHeads(view) {
  const group = groupOf(view);
  const routing = routingOf(view);
  const initial = group.routings[group.initialRouting];
  const isChanged = routing.patterns.map((pattern, number) => pattern !== initial.patterns[number]);
  const values = statisticOf(view, view.colour) ?? statisticOf(view, view.sort);
  const { colors, legend } = headColors(view);
  headButtons.forEach((button, number) => {
    const { layer, head } = headAt(group, number);
    const lines = [(isChanged[number] ? `${initial.letters[number]}→` : "") + routing.letters[number]];
    if (values) lines.push(formatStatistic(values[number]));
    if (view.sort !== "layer") lines.push(`${group.numbers[layer]}/${head}`);
    button.children[1].textContent = lines.join("\n");
    button.title = `layer ${group.numbers[layer]}, head ${head}: ${group.patterns[routing.patterns[number]].name}`;
    if (group.names[layer]) button.title += `\n${group.names[layer]}`;
    button.setAttribute("aria-label", button.title);
    button.classList.toggle("changed", isChanged[number]);
    paint(button, colors[number]);
  });
  byId("legend").replaceChildren(...legend.map(([text, color]) => paint(element("span", text), color)));

  const cost = `uses ${formatMass(routing.ratio)} of the attention FLOPs, keeps ${formatMass(routing.kept)} of the mass.`;
  const changes =
    routing === initial ? "" : ` Heads changed from ${initial.name}: ${isChanged.filter(Boolean).length}.`;
  byId("routing-summary").replaceChildren(element("b", routing.name), `: ${cost}${changes}`);
}

/**
 * Let the button and the page around the explorer describe the slider's routing.
 * @param {View} view
 */
function describeRouting(view) {
  const { routings, initialRouting } = groupOf(view);
  const routing = routingOf(view);
  byId("save-routing").textContent = `Save ${routing.fileName}`;
  document.body.classList.toggle("other-routing", routing !== routings[initialRouting]);
  for (const target of document.querySelectorAll("[data-routing]")) {
    target.textContent = routing.texts[target.getAttribute("data-routing") ?? ""] ?? "";
  }
  describeMeans(view, routing !== routings[initialRouting]);
}

/**
 * Put the slider's routing into the table of means, and into the file that its link downloads.
 * @param {View} view
 * @param {boolean} isOtherRouting
 */
function describeMeans(view, isOtherRouting) {
  const means = [...document.querySelectorAll("table")].find(({ rows }) => rows[0]?.cells[2]?.textContent === "chosen");
  const link = means?.closest("details")?.querySelector("a");
  if (!means || !link) return;
  /** @type {(layer: number, head: number) => string} */
  const patternOf = (layer, head) => {
    const grid = data.groups.findIndex(({ numbers }) => numbers.includes(layer));
    return routedPattern({ ...view, grid, layer: data.groups[grid].numbers.indexOf(layer), head });
  };
  for (const { cells } of means.tBodies[0].rows) {
    cells[2].textContent = patternOf(Number(cells[0].textContent), Number(cells[1].textContent));
  }
  const fileName = routingOf(view).fileName.replace("routing", "means").replace(".json", ".csv");
  link.textContent = isOtherRouting ? fileName : "means.csv";
  link.onclick = (event) => {
    if (!isOtherRouting) return;
    event.preventDefault();
    /** @type {string} */
    const stored = JSON.parse(byId("means-data").textContent ?? "");
    const text = stored.replace(/^(\d+),(\d+),[^,]*/gm, (_, layer, head) => `${layer},${head},${patternOf(+layer, +head)}`);
    download(fileName, new Blob([text], { type: "text/csv" }));
  };
}

/** @param {View} view */
function selectHead(view) {
  headButtons.forEach((button, number) => {
    const isSelected = number === headNumber(view);
    button.setAttribute("aria-pressed", String(isSelected));
    button.tabIndex = isSelected ? 0 : -1;
  });
}

/**
 * Scroll the list of heads, but not the page, to the selected one.
 * @param {View} view
 */
function revealHead(view) {
  const list = byId("heads").getBoundingClientRect();
  const button = headButtons[headNumber(view)].getBoundingClientRect();
  byId("heads").scrollBy(button.left - list.left - list.width / 2, button.top - list.top - list.height / 2);
}
