// A tree of any number of keys: names are read when their parent is opened, and only visible rows are in the page.

import { useEffect, useRef, useState } from 'preact/hooks';
import { type Base64, keyText, startsWith, toBytes } from '../../api/bytes';
import { call, Refused } from '../../api/client';
import { type Child, type Children, number } from '../../api/messages';
import { readableBelow } from '../../api/rights';
import { Nothing, Problem } from '../../parts/notes';
import { count, size } from '../../parts/text';

const ROW_HEIGHT = 26;
const PAGE = 500;

interface Node {
  child: Child;
  label: string;
  depth: number;
  isOpen: boolean;
  below: Node[];
  /** The name behind which more names are to be read. */
  after?: Base64 | undefined;
}

interface Props {
  prefix: Base64;
  separator: string;
  chosen: Base64 | undefined;
  onChoose: (key: Base64) => void;
  onDelete: ((prefix: Base64) => void) | undefined;
}

const isFolder = (node: Node) => number(node.child.keys) > 0;

async function namesBelow(prefix: Base64, separator: string, after: Base64, depth: number): Promise<Pick<Node, 'below' | 'after'>> {
  const reply = await call<Children>('inspection/children', { prefix, separator: btoa(separator), after, limit: PAGE });
  const children = reply.children ?? [];
  const start = keyText(prefix).length;
  const below = children.map((child) => node(child, keyText(child.name).slice(start), depth));
  return { below, after: reply.more ? children.at(-1)?.name : undefined };
}

function node(child: Child, label: string, depth: number): Node {
  return { child, label: label === '' ? '(the key itself)' : label, depth, isOpen: false, below: [] };
}

/** The top of the tree: all keys, or the ranges that the user may read. */
async function top(prefix: Base64, separator: string): Promise<Pick<Node, 'below' | 'after'>> {
  try {
    return await namesBelow(prefix, separator, '', 0);
  } catch (error) {
    if (!(error instanceof Refused && error.isForbidden)) throw error;
    const below = (await readableBelow(prefix)).map(({ name, isPrefix }) => node({ name, keys: isPrefix ? '1' : '0' }, keyText(name), 0));
    return { below };
  }
}

function visible(nodes: Node[], after: Base64 | undefined, parent: Node | undefined, rows: Row[]): Row[] {
  for (const one of nodes) {
    rows.push({ node: one, parent });
    if (one.isOpen) visible(one.below, one.after, one, rows);
  }
  if (after !== undefined) rows.push({ parent, isMore: true });
  return rows;
}

interface Row {
  node?: Node;
  parent: Node | undefined;
  isMore?: boolean;
}

export function KeyTree({ prefix, separator, chosen, onChoose, onDelete }: Props) {
  const root = useRef<Node>(node({ name: prefix }, 'all', -1));
  const [, setRound] = useState(0);
  const [isRead, setRead] = useState(false);
  const [error, setError] = useState<Error>();
  const [focus, setFocus] = useState(0);
  const [scroll, setScroll] = useState(0);
  const [height, setHeight] = useState(600);
  const list = useRef<HTMLDivElement>(null);
  const redraw = () => setRound((round) => round + 1);

  const readMore = async (parent: Node) => {
    try {
      const { below, after } = await namesBelow(parent.child.name, separator, parent.after ?? '', parent.depth + 1);
      parent.below.push(...below);
      parent.after = after;
      setError(undefined);
    } catch (failure) {
      setError(failure as Error);
    }
    redraw();
  };
  const open = async (folder: Node) => {
    folder.isOpen = true;
    if (folder.below.length === 0) await readMore(folder);
    const [only] = folder.below;
    if (folder.below.length === 1 && only && isFolder(only)) await open(only);
    redraw();
  };
  /** Opens what the key lies in, as far as it was read. */
  const reveal = async (parent: Node, key: Uint8Array): Promise<void> => {
    const folder = parent.below.find((other) => isFolder(other) && startsWith(key, toBytes(other.child.name)));
    if (folder) {
      if (!folder.isOpen) await open(folder);
      await reveal(folder, key);
      return;
    }
    const position = visible(root.current.below, root.current.after, undefined, []).findIndex(({ node: other }) => other?.child.name === chosen);
    if (position >= 0) moveTo(position);
  };
  const close = (folder: Node) => {
    folder.isOpen = false;
    redraw();
  };

  useEffect(() => {
    top(prefix, separator)
      .then(async ({ below, after }) => {
        Object.assign(root.current, { below, after });
        const [only] = below;
        if (below.length === 1 && only && isFolder(only)) await open(only);
        if (chosen !== undefined) await reveal(root.current, toBytes(chosen));
      })
      .catch(setError)
      .finally(() => setRead(true));
    const measure = () => setHeight(list.current?.clientHeight ?? 600);
    measure();
    addEventListener('resize', measure);
    return () => removeEventListener('resize', measure);
  }, []);

  useEffect(() => {
    if (isRead && chosen !== undefined) void reveal(root.current, toBytes(chosen));
  }, [chosen]);

  const rows = visible(root.current.below, root.current.after, undefined, []);
  const first = Math.max(0, Math.floor(scroll / ROW_HEIGHT) - 10);
  const shown = rows.slice(first, first + Math.ceil(height / ROW_HEIGHT) + 20);

  const moveTo = (position: number) => {
    const next = Math.max(0, position);
    setFocus(next);
    const box = list.current;
    if (!box) return;
    if (next * ROW_HEIGHT < box.scrollTop) box.scrollTop = next * ROW_HEIGHT;
    if ((next + 1) * ROW_HEIGHT > box.scrollTop + box.clientHeight) box.scrollTop = (next + 1) * ROW_HEIGHT - box.clientHeight;
  };
  const act = (row: Row | undefined) => {
    if (row?.isMore) void readMore(row.parent ?? root.current);
    else if (row?.node && isFolder(row.node)) void (row.node.isOpen ? close(row.node) : open(row.node));
    else if (row?.node) onChoose(row.node.child.name);
  };
  const press = (event: KeyboardEvent) => {
    const row = rows[focus];
    const steps: Record<string, () => void> = {
      ArrowDown: () => moveTo(Math.min(rows.length - 1, focus + 1)),
      ArrowUp: () => moveTo(focus - 1),
      PageDown: () => moveTo(Math.min(rows.length - 1, focus + Math.floor(height / ROW_HEIGHT))),
      PageUp: () => moveTo(focus - Math.floor(height / ROW_HEIGHT)),
      Home: () => moveTo(0),
      End: () => moveTo(rows.length - 1),
      ArrowRight: () => {
        if (row?.node && isFolder(row.node) && !row.node.isOpen) void open(row.node);
        else moveTo(Math.min(rows.length - 1, focus + 1));
      },
      ArrowLeft: () => {
        if (row?.node?.isOpen) close(row.node);
        else if (row?.parent) moveTo(rows.findIndex((other) => other.node === row.parent));
      },
      Enter: () => act(row),
      ' ': () => act(row),
    };
    const step = steps[event.key];
    if (!step || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    step();
  };

  return (
    <>
      {error && <Problem error={error} />}
      {isRead && !error && rows.length === 0 && <Nothing>There are no such keys.</Nothing>}
      <div
        ref={list}
        class="tree"
        role="tree"
        aria-label="Keys"
        tabIndex={0}
        aria-activedescendant={rows.length > 0 ? `row-${focus}` : undefined}
        onKeyDown={press}
        onScroll={(event) => setScroll(event.currentTarget.scrollTop)}
      >
        <div style={{ height: `${rows.length * ROW_HEIGHT}px` }} role="presentation">
          {shown.map((row, offset) => {
            const position = first + offset;
            const { node: item, isMore } = row;
            const folder = item !== undefined && isFolder(item);
            const depth = item?.depth ?? (row.parent?.depth ?? -1) + 1;
            return (
              <div
                key={position}
                id={`row-${position}`}
                role="treeitem"
                aria-level={depth + 1}
                aria-expanded={folder ? item.isOpen : undefined}
                aria-selected={item !== undefined && !folder && item.child.name === chosen}
                class={position === focus ? 'row focus' : 'row'}
                style={{ top: `${position * ROW_HEIGHT}px`, paddingLeft: `${8 + depth * 16}px` }}
                onClick={() => {
                  setFocus(position);
                  act(row);
                }}
              >
                <span class="sign" aria-hidden="true">{folder ? (item.isOpen ? '▾' : '▸') : ''}</span>
                <span class="name">{isMore ? 'Show more…' : item?.label}</span>
                {item && (folder ? (
                  <>
                    {onDelete && (
                      <button
                        type="button"
                        class="quiet"
                        tabIndex={-1}
                        aria-label={`Delete all below ${item.label}`}
                        onClick={(event) => {
                          event.stopPropagation();
                          onDelete(item.child.name);
                        }}
                      >
                        Delete
                      </button>
                    )}
                    <span class="count">{count(number(item.child.keys))}</span>
                  </>
                ) : (
                  <span class="count" title="As stored, with the key">{item.child.bytes && size(number(item.child.bytes))}</span>
                ))}
              </div>
            );
          })}
        </div>
      </div>
    </>
  );
}
