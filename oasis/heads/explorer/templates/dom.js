// Helpers for elements and numbers. Names of clips and models only ever become text nodes.

/** Whether the page lies inside another, as in a notebook cell or in JupyterLab's viewer. */
const isFramed = window.top !== window;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @param {string} id */
const control = (id) => /** @type {HTMLInputElement} */ (byId(id));
/** @param {Element} canvas It is drawn on the CPU, which is faster for small canvases. */
const contextOf = (canvas) =>
  /** @type {CanvasRenderingContext2D} */ (
    /** @type {HTMLCanvasElement} */ (canvas).getContext("2d", { willReadFrequently: true })
  );
/** @param {number} length */
const range = (length) => [...Array(length).keys()];
/** @type {(value: number, low: number, high: number) => number} */
const clamp = (value, low, high) => Math.min(Math.max(value, low), high);
/** @param {number} mass */
const formatMass = (mass) => `${(100 * mass).toFixed(1)}%`;
/** @param {number} weight */
const formatWeight = (weight) => `${Number((100 * weight).toPrecision(2))}%`;

/** @type {<Tag extends keyof HTMLElementTagNameMap>(tag: Tag, ...children: (Node | string)[]) => HTMLElementTagNameMap[Tag]} */
const element = (tag, ...children) => {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
};

/**
 * @param {number} width
 * @param {number} height
 */
function newCanvas(width, height) {
  return Object.assign(element("canvas"), { width, height });
}

/**
 * Fill a menu, and hide it if there is nothing to choose.
 * @param {string} id
 * @param {string[]} labels
 * @param {(string | number)[]} values
 */
function fillMenu(id, labels, values = labels) {
  byId(id).replaceChildren(...labels.map((label, index) => new Option(label, String(values[index]))));
  byId(id).parentElement?.toggleAttribute("hidden", labels.length < 2);
}

/**
 * Set an element's background, and a text colour that is readable on it.
 * @param {HTMLElement} target
 * @param {string} color
 */
function paint(target, color) {
  target.style.backgroundColor = color;
  const [red, green, blue] = (target.style.backgroundColor.match(/\d+/g) ?? []).map(Number);
  target.style.color = 0.299 * red + 0.587 * green + 0.114 * blue > 125 ? "black" : "white";
  return target;
}
