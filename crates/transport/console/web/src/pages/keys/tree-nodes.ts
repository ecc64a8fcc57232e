// The part of the tree of keys that has been read. Names come in pages, and a gap stands for those that have not.

import { type Base64, compareBytes, fromBytes, keyText, startsWith, toBytes } from '../../api/bytes';
import { call, Refused } from '../../api/client';
import { type Child, type Children, number } from '../../api/messages';
import { readableBelow } from '../../api/rights';
import { shortened } from '../../parts/text';

const PAGE = 500;
/** Levels that open without a click each. A level takes a call, and a key may have a million. */
const LEVELS_MAX = 32;

export interface Node {
  child: Child;
  label: string;
  depth: number;
  parent: Node | undefined;
  isFolder: boolean;
  isOpen: boolean;
  /** In the order of their names. */
  below: Row[];
}

export interface Gap {
  /** The name behind which names are missing; empty at the beginning. */
  after: Base64;
  depth: number;
  parent: Node;
  reading?: Promise<void> | undefined;
}

export type Row = Node | Gap;

export const isNode = (row: Row | undefined): row is Node => row !== undefined && 'child' in row;

const compare = (a: Base64, b: Base64) => compareBytes(toBytes(a), toBytes(b));

function nodeOf(child: Child, parent: Node | undefined, isFolder = number(child.keys) > 0): Node {
  const label = keyText(fromBytes(toBytes(child.name).subarray(toBytes(parent?.child.name ?? '').length)));
  const node: Node = { child, label: shortened(label) || '(the key itself)', depth: (parent?.depth ?? -2) + 1, parent, isFolder, isOpen: false, below: [] };
  if (isFolder) node.below.push({ after: '', depth: node.depth + 1, parent: node });
  return node;
}

/** A name so little before this one that a page behind it begins with this one. */
function justBefore(name: Uint8Array): Base64 {
  const [start, last = 0] = [name.subarray(0, -1), name.at(-1)];
  return fromBytes(last === 0 ? start : Uint8Array.from([...start, last - 1, 0xff, 0xff]));
}

export class Tree {
  readonly #root: Node;
  readonly #separator: string;

  constructor(prefix: Base64, separator: string) {
    this.#root = nodeOf({ name: prefix }, undefined, true);
    this.#separator = separator;
  }

  /** Reads the top: all names, or the prefixes and keys that the user may read. */
  async start(): Promise<void> {
    const root = this.#root;
    try {
      await this.open(root);
    } catch (error) {
      if (!(error instanceof Refused && error.isForbidden)) throw error;
      root.below = (await readableBelow(root.child.name)).map(({ name, isPrefix }) => nodeOf({ name }, root, isPrefix));
      if (root.below.length === 0) throw error;
      await this.open(root);
    }
  }

  rows(folder = this.#root): Row[] {
    return folder.below.flatMap((row) => (isNode(row) && row.isOpen ? [row, ...this.rows(row)] : [row]));
  }

  /** Opens a folder, and a folder that is alone in it. */
  async open(folder: Node, levels = LEVELS_MAX): Promise<void> {
    const [first] = folder.below;
    if (first && !isNode(first)) await this.fill(first);
    folder.isOpen = true;
    const [only, other] = folder.below;
    if (levels > 1 && !other && isNode(only) && only.isFolder) await this.open(only, levels - 1);
  }

  /** Reads the next page of a gap. */
  fill(gap: Gap): Promise<void> {
    gap.reading ??= this.#read(gap).finally(() => (gap.reading = undefined));
    return gap.reading;
  }

  async #read(gap: Gap): Promise<void> {
    const { parent, after, depth } = gap;
    const request = { prefix: parent.child.name, separator: btoa(this.#separator), after, limit: PAGE };
    const { children = [], more } = await call<Children>('inspection/children', request);
    const at = parent.below.indexOf(gap);
    if (at < 0) return;
    const next = parent.below.slice(at).find(isNode);
    const missing = children.filter(({ name }) => !next || compare(name, next.child.name) < 0);
    const last = missing.at(-1);
    const rest = more && last && missing.length === children.length ? [{ after: last.name, depth, parent }] : [];
    const end = next ? parent.below.indexOf(next) : parent.below.length;
    parent.below = [...parent.below.slice(0, at), ...missing.map((child) => nodeOf(child, parent)), ...rest, ...parent.below.slice(end)];
  }

  /** Opens the folders around a key, and returns its node if it exists, or a closed folder if it lies too deep. Takes at most two calls a level, however many names there are. */
  async reveal(key: Base64, folder = this.#root): Promise<Node | undefined> {
    if (!startsWith(toBytes(key), toBytes(folder.child.name))) return undefined;
    if (folder.depth >= LEVELS_MAX && !folder.isOpen) return folder;
    await this.open(folder, 1);
    const letters = atob(key);
    const find = () => folder.below.filter(isNode).find(({ child, isFolder }) => (isFolder ? letters.startsWith(atob(child.name)) : child.name === key));
    if (!find()) await this.#jumpTo(key, folder);
    const node = find();
    return node?.isFolder ? this.reveal(key, node) : node;
  }

  /** If the name that leads to a key lies in a gap, reads the page that begins with it. */
  async #jumpTo(key: Base64, folder: Node): Promise<void> {
    const end = atob(key).indexOf(this.#separator, atob(folder.child.name).length);
    const after = justBefore(toBytes(key).subarray(0, end < 0 ? undefined : end + this.#separator.length));
    const at = folder.below.findLastIndex((row) => compare(isNode(row) ? row.child.name : row.after, after) <= 0);
    const around = folder.below[at];
    if (!around || isNode(around)) return;
    const gap = { after, depth: around.depth, parent: folder };
    folder.below.splice(at + 1, 0, gap);
    await this.fill(gap);
  }
}
