// A tree of any number of keys: names are read when their parent is opened, and only visible rows are in the page.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { type Base64, prefixRange } from '../../api/bytes';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { type Child, number } from '../../api/messages';
import { useMayWrite, useReadScope } from '../../api/rights';
import { Escapes } from '../../parts/name';
import { Nothing, Problem } from '../../parts/notes';
import { ReadTime } from '../../parts/read-time';
import { count, size } from '../../parts/text';
import { isNode, type Node, type Row, Tree } from './tree-nodes';

const ROW_HEIGHT = 26;
/** Rows that are in the page above and below the visible ones. */
const MARGIN = 10;

interface Props {
  prefix: Base64;
  separator: string;
  chosen: Base64 | undefined;
  /** A key that has been read again since, and may have another size. */
  listed: Child | undefined;
  onChoose: (key: Base64) => void;
  onDelete: (prefix: Base64) => void;
}

export function KeyTree(props: Props) {
  const { prefix, separator } = props;
  const scope = useReadScope();
  const { data, error, refresh } = useRead(async () => {
    const tree = new Tree(prefix, separator);
    await tree.start();
    return { tree, time: Date.now() };
  }, [prefix, separator]);
  return (
    <>
      {error && <Problem error={error} what="Finding the keys that you may read" />}
      {data && (data.tree.rows().length === 0 ? <Nothing>There are no keys{prefix && ' with this prefix'}{scope}.</Nothing> : <Rows key={data.time} tree={data.tree} {...props} />)}
      {data && <ReadTime time={data.time} onRefresh={refresh} />}
    </>
  );
}

function Rows({ tree, chosen, listed, onChoose, onDelete }: Props & { tree: Tree }) {
  const mayWrite = useMayWrite();
  const leaderGuard = useNeedsLeader();
  const [round, setRound] = useState(0);
  const [error, setError] = useState<Error>();
  const [focus, setFocus] = useState(0);
  const [scroll, setScroll] = useState(0);
  const [height, setHeight] = useState(0);
  const box = useRef<HTMLDivElement>(null);
  const rows = useMemo(() => tree.rows(), [tree, round]);
  const redraw = () => setRound((other) => other + 1);
  const change = (work: Promise<unknown>) => void work.then(() => setError(undefined), setError).then(redraw);

  useLayoutEffect(() => {
    const observer = new ResizeObserver(() => setHeight(box.current?.clientHeight ?? 0));
    if (box.current) observer.observe(box.current);
    return () => observer.disconnect();
  }, []);

  useEffect(() => {
    const node = rows.filter(isNode).find(({ child, isFolder }) => !isFolder && child.name === listed?.name);
    if (!node || !listed) return;
    node.child = listed;
    redraw();
  }, [listed]);

  const [revealed, setRevealed] = useState<Node>();
  useEffect(() => {
    let isWanted = true;
    if (chosen !== undefined) change(tree.reveal(chosen).then((node) => isWanted && setRevealed(node)));
    return () => void (isWanted = false);
  }, [tree, chosen]);
  // Scrolls once the row is in the page and the tree has a height. On a narrow screen it has none while a key is open.
  const isRevealed = revealed !== undefined && height > 0 && rows.includes(revealed);
  useLayoutEffect(() => {
    if (!isRevealed) return;
    moveTo(rows.indexOf(revealed), height / 2);
    setRevealed(undefined);
  }, [isRevealed, revealed]);

  /** Focuses a row. If it is out of sight, it is scrolled to, and `beyond` pixels further. */
  const moveTo = (position: number, beyond = 0) => {
    const next = Math.max(0, Math.min(rows.length - 1, position));
    setFocus(next);
    const [list, top] = [box.current, next * ROW_HEIGHT];
    if (!list) return;
    if (top < list.scrollTop) list.scrollTop = top - beyond;
    else if (top + ROW_HEIGHT > list.scrollTop + height) list.scrollTop = top + ROW_HEIGHT - height + beyond;
    setScroll(list.scrollTop);
  };
  const turnPage = (direction: 1 | -1) => {
    const step = direction * Math.max(1, Math.floor(height / ROW_HEIGHT) - 1);
    const list = box.current;
    if (!list) return;
    const top = Math.ceil(list.scrollTop / ROW_HEIGHT);
    // After the wheel has scrolled the focus away, the page turns from what is seen.
    const from = focus >= top && focus <= top + Math.abs(step) ? focus : top;
    list.scrollTop += step * ROW_HEIGHT;
    moveTo(from + step);
  };
  const act = (row: Row) => {
    if (!isNode(row)) change(tree.fill(row));
    else if (!row.isFolder) onChoose(row.child.name);
    else if (!row.isOpen) change(tree.open(row));
    else {
      row.isOpen = false;
      redraw();
    }
  };
  const mayDelete = (row: Row): row is Node => isNode(row) && row.isFolder && mayWrite(prefixRange(row.child.name));
  const press = (event: KeyboardEvent) => {
    const row = rows[focus];
    if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
    const folder = isNode(row) && row.isFolder ? row : undefined;
    const steps: Record<string, () => unknown> = {
      ArrowDown: () => moveTo(focus + 1),
      ArrowUp: () => moveTo(focus - 1),
      PageDown: () => turnPage(1),
      PageUp: () => turnPage(-1),
      Home: () => moveTo(0),
      End: () => moveTo(rows.length),
      ArrowRight: () => (folder && !folder.isOpen ? act(row) : moveTo(focus + 1)),
      ArrowLeft: () => (folder?.isOpen ? act(row) : row.depth > 0 && row.parent && moveTo(rows.indexOf(row.parent))),
      Enter: () => act(row),
      ' ': () => act(row),
      Delete: () => mayDelete(row) && !leaderGuard.disabled && onDelete(row.child.name),
    };
    const step = steps[event.key];
    if (!step) return;
    event.preventDefault();
    step();
  };

  const first = Math.max(0, Math.floor(scroll / ROW_HEIGHT) - MARGIN);
  const shown = rows.slice(first, first + Math.ceil(height / ROW_HEIGHT) + 2 * MARGIN);
  return (
    <>
      {error && <Problem error={error} />}
      <div class="legend-of-tree">
        <span>Name</span>
        <span>Keys / size</span>
      </div>
      <div
        ref={box}
        class="tree"
        role="tree"
        aria-label="Keys"
        tabIndex={0}
        aria-activedescendant={shown[focus - first] ? `row-${focus}` : undefined}
        onKeyDown={press}
        onScroll={(event) => setScroll(event.currentTarget.scrollTop)}
      >
        <div style={{ height: `${rows.length * ROW_HEIGHT}px` }} role="presentation">
          {shown.map((row, offset) => {
            const position = first + offset;
            const node = isNode(row) ? row : undefined;
            return (
              <div
                key={position}
                id={`row-${position}`}
                role="treeitem"
                aria-level={row.depth + 1}
                aria-expanded={node?.isFolder ? node.isOpen : undefined}
                aria-selected={node !== undefined && !node.isFolder && node.child.name === chosen}
                class={position === focus ? 'row focus' : 'row'}
                style={{ top: `${position * ROW_HEIGHT}px`, paddingLeft: `${8 + row.depth * 16}px` }}
                onClick={() => {
                  setFocus(position);
                  act(row);
                }}
              >
                <span class="sign" aria-hidden="true">
                  {node?.isFolder && (node.isOpen ? '▾' : '▸')}
                </span>
                <span class={node ? 'name' : 'name dim'}>{node ? <Escapes text={node.label} /> : 'Show more…'}</span>
                {mayDelete(row) && (
                  <button
                    type="button"
                    class="quiet"
                    tabIndex={-1}
                    aria-label={`Delete prefix ${row.label}`}
                    aria-keyshortcuts="Delete"
                    {...leaderGuard}
                    onClick={(event) => {
                      event.stopPropagation();
                      box.current?.focus();
                      onDelete(row.child.name);
                    }}
                  >
                    Delete
                  </button>
                )}
                <span class="count">{node?.child.keys ? count(number(node.child.keys)) : node?.child.bytes && size(number(node.child.bytes))}</span>
              </div>
            );
          })}
        </div>
      </div>
    </>
  );
}
