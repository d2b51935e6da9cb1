// Types of the scripts in this folder, which share one scope. ../page.py and ../storage.py write the data.

/** A token's frame, row and column. */
type Position = number[];
type Rgb = number[];

interface ExplorerData {
  model: string;
  groups: Group[];
  recordings: Recording[];
  levels: number;
  levelsPerOctave: number;
  thumbnailRadius: number;
  heatColors: Rgb[];
  statisticColors: Rgb[];
}

/** Layers of one shape. Its heads are numbered layer by layer. */
interface Group {
  name: string;
  /** The keys of its layers in the recordings, their numbers in heads.csv, and their names if they have any. */
  layers: number[];
  numbers: number[];
  names: string[];
  heads: number;
  patterns: { name: string; color: string }[];
  statistics: { name: string; values: number[] }[];
  routings: Routing[];
  initialRouting: number;
  initialHead: number;
}

/** A routing of the whole model. `patterns` and `letters` are those of the heads of one group. */
interface Routing {
  name: string;
  ratio: number;
  kept: number;
  patterns: number[];
  letters: string;
  file: string;
  fileName: string;
  /** What the elements with the attribute `data-routing` show, by its value. The initial routing has none. */
  texts: Record<string, string>;
}

interface Recording {
  label: string;
  layers: Record<number, LayerMaps>;
  images: Record<number, string>;
}

interface LayerMaps {
  module: string;
  grid: { t: number; h: number; w: number };
  lattice: { t: number[]; y: number[]; x: number[]; pool: number };
  placement: { frames: number[]; box: number[]; note: string };
  outlines: [pattern: string, keysByAxisAndQuery: number[][][]][];
  thumbnails: string[];
  token_frames?: number[];
  windows?: Windows | null;
}

/** Where no query sees the whole grid, only the keys of its window are stored. */
interface Windows {
  keys: [frames: number[], rows: number[], columns: number[]][];
  of_query: number[];
  largest: LayerMaps["grid"];
  pool: number;
}

/** All that the reader has chosen. The address holds it. */
interface View {
  grid: number;
  pass: number;
  layer: number;
  head: number;
  query: Position;
  budget: string;
  sort: string;
  colour: string;
  outline: string;
  scale: string;
  image: boolean;
}

/** The attention of one query. `weights` has the mean weight of a key in each cell, frame by frame. */
interface Row {
  weights: Float32Array;
  peak: number;
  frameMasses: number[];
  patternMasses: number[];
}

/** A view with all that is needed to draw it. */
interface Scene {
  view: View;
  maps: LayerMaps;
  row: Row;
  images: ImageBitmap[];
  /** A global head has an outline without a name and without keys. */
  outline: { name: string; keys: number[][]; mass: number };
  clicked?: Position;
}

interface HTMLScriptElement {
  encodedHead?: string;
}
